"""What keeps the first build short, and the targets easy to find."""

import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

import pytest

from tests.house.makefiles import MAKEFILES
from weft.dataplane import report_machine

ROOT = Path(__file__).parents[2]


def features(*selection: str) -> set[str]:
    """Each dependency of these packages, with the features that Cargo compiles it with."""
    command = ["cargo", "tree", "--frozen", "--prefix=none", "--format={p} {f}", *selection]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    return {line.removesuffix(" (*)") for line in listed.splitlines() if line}


@pytest.mark.parametrize("package", ["weft-native", "weft-preload", "weft-capi"])
def test_dependencies_are_compiled_once(package: str) -> None:
    everywhere = features("--workspace", "--edges=normal,build,dev")
    fewer = features("--package", package, "--edges=normal,build") - everywhere
    assert not fewer, "other packages ask for more features of these; add them to rust/features/Cargo.toml"


def test_rust_tests_run_with_assertions() -> None:
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())
    manifests = [ROOT / member / "Cargo.toml" for member in workspace["workspace"]["members"]]
    crates = {tomllib.loads(manifest.read_text())["package"]["name"] for manifest in manifests}
    without_tests = {
        "weft-features",
        "weft-gate",
        "weft-native",
        "weft-preload",
        "weft-run-server",
    }
    assert crates - without_tests == set(workspace["profile"]["test"]["package"])


def test_library_of_weft_run_does_not_call_its_own_replacements() -> None:
    """The linker redirects these calls, but link-time optimization inlines them first, so only wheels would fail."""
    crates = ("pager", "paging", "run/gate", "run/preload", "run/protocol", "sys")
    sources = [path for crate in crates for path in (ROOT / "rust" / crate / "src").rglob("*.rs")]
    assert sources
    assert [str(path) for path in sources if re.search(r"libc::(madvise|mmap|munmap)\b", path.read_text())] == []


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="git lists the files of a source distribution")
def test_source_distribution_has_the_build_backend_and_every_crate(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "maturin", "sdist", "--out", tmp_path], cwd=ROOT, check=True)
    with tarfile.open(next(tmp_path.iterdir())) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    members = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["members"]
    assert {"packaging/build_backend.py", *(f"{member}/Cargo.toml" for member in members)} <= names


def test_help_lists_every_documented_target_once() -> None:
    documented = re.findall(r"^([\w.-]+):.*##", MAKEFILES, re.MULTILINE)
    shown = subprocess.run(["make", "help-all"], cwd=ROOT, check=True, capture_output=True, text=True).stdout
    assert sorted(re.findall(r"^  make (\S+)", shown, re.MULTILINE)) == sorted(documented)


@pytest.mark.parametrize(
    ("version", "tools", "advice"),
    [
        ("", "cc", "https://sh.rustup.rs"),
        ("1.63.0", "cargo rustc cc", "https://sh.rustup.rs"),
        ("1.9.0", "cargo rustc rustup cc", "rustup toolchain install stable"),
        ("1.200.0", "cargo rustc dnf", "dnf install gcc"),
        ("1.200.0-nightly", "cargo rustc cc", None),
    ],
)
def test_missing_toolchain_prints_its_install_command(
    version: str, tools: str, advice: str | None, tmp_path: Path
) -> None:
    for name in ("sed", "sort", "id"):
        (tmp_path / name).symlink_to(str(shutil.which(name)))
    for name in tools.split():
        (tmp_path / name).write_text(f"#!/bin/sh\necho {name} {version}\n")
        (tmp_path / name).chmod(0o755)
    command, variables = ["/bin/sh", "packaging/check_toolchain.sh"], {"PATH": str(tmp_path), "HOME": str(tmp_path)}
    done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)
    assert done.returncode == (1 if advice else 0)
    assert advice in done.stderr if advice else not done.stderr


def test_targets_build_only_what_they_need() -> None:
    def commands(target: str) -> str:
        return subprocess.check_output(["make", "--dry-run", "--always-make", target], cwd=ROOT, text=True)

    assert not re.search(r"\b(cargo|maturin|check_toolchain)\b", commands("coordinator"))
    assert "--package weft-preload" not in commands(".build/core")
    assert "--package weft-preload" in commands("build")


def test_demo_predicts_whether_the_core_gets_a_userfaultfd() -> None:
    predicted = subprocess.run([sys.executable, ROOT / "packaging" / "has_userfaultfd.py"]).returncode == 0
    assert predicted == report_machine()["userfaultfd"]


def test_make_alone_lists_ten_targets_and_names_the_list_of_all():
    def listed(*goals):
        shown = subprocess.run(["make", "-s", *goals], cwd=ROOT, capture_output=True, text=True, check=True).stdout
        return shown, set(re.findall(r"^  make (\S+)", shown, re.MULTILINE))

    shown, common = listed()
    assert (len(common), "make help-all" in shown) == (10, True)
    assert common < listed("help-all")[1]


def test_hosted_workflow_runs_every_stage():
    stages = re.search(r"^LATER_STAGES := (.*)", MAKEFILES, re.MULTILINE)[1].split()
    matrix = re.search(r"stages: \[(.*)\]", (ROOT / ".github/workflows/ci.yml").read_text())[1]
    assert sorted(matrix.replace(",", " ").split()) == sorted(["test", *stages])
