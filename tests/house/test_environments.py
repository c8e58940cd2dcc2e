"""The suites' environments are installed once, again after a change or a failure, and only where they are needed."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.environments import Environment, load
from tests.house.makefiles import MAKEFILES

ROOT = Path(__file__).parents[2]
# The first call fails, the second finds a lock, and later ones succeed.
APT_GET = """
echo "$@" >>calls
case $(wc -l <calls) in 1) exit 100 ;; 2) echo "E: Could not get lock /var/lib/apt/lists/lock"; exit 100 ;; esac
"""


@pytest.fixture
def entries(monkeypatch):
    monkeypatch.chdir(ROOT)
    return load(Path(".build"))


@pytest.fixture
def build(tmp_path, monkeypatch):
    """The build folder of a scratch project, in which apt-get is a fake."""
    (tmp_path / "apt-get").write_text(f"#!/bin/sh\n{APT_GET}")
    (tmp_path / "apt-get").chmod(0o755)
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    (tmp_path / "calls").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return tmp_path / "a build"


def calls():
    return Path("calls").read_text().splitlines()


def set_up_by(text):
    lines = re.findall(r"(?:@\$\(SET_UP\)|tests\.environments --build \S+) (.+)", text)
    return {name for line in lines for name in re.findall(r"[a-z][\w-]+", line.replace("$(if", ""))}


def test_makefiles_use_exactly_the_entries(entries):
    assert set_up_by(MAKEFILES) == set(entries)
    assert {name for entry in entries.values() for name in entry.needs} <= set(entries)


def test_every_entry_has_valid_commands_and_existing_inputs(entries):
    script = "\n".join(line for entry in entries.values() for line in (entry.probe, *entry.commands()))
    assert subprocess.run(["bash", "-n"], input=script, text=True).returncode == 0
    assert all(entry._fingerprint().strip() for entry in entries.values())


def test_make_test_installs_no_system_package(entries):
    assert set_up_by(subprocess.check_output(["make", "--dry-run", "test"], text=True)) == {"short-tools"}
    assert entries["short-tools"] == Environment("short-tools", Path(".build"), groups=["test"])


def test_contributing_lists_the_debian_packages_of_test_all(entries):
    [recipe] = re.findall(r"^test-python:.*\n(.*)", MAKEFILES, re.MULTILINE)
    listed = (ROOT / "CONTRIBUTING.md").read_text().partition("if they are missing:")[2].partition("\n\n")[0]
    installed = {package for name in set_up_by(recipe) for package in entries[name].apt.split()}
    assert set(re.findall(r"`(\S+)`", listed)) == installed


def test_failed_installation_is_retried_and_waits_for_the_lock(build, capsys):
    for expected_calls in (1, 4, 4):
        Environment("it", build, apt="example", probe="false", optional_for="examples").set_up()
        assert len(calls()) == expected_calls
        assert ("the tests of examples skip" in capsys.readouterr().out) == (expected_calls == 1)
    assert calls()[-1].endswith("install -y --no-install-recommends example")


@pytest.mark.parametrize(
    ("probe", "message"),
    [("true", ""), ("false", "weft: the tests of examples skip (on Debian: apt-get install example)\n")],
)
def test_ordinary_user_is_told_only_of_missing_packages(probe, message, build, monkeypatch, capsys):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    Environment("it", build, apt="example", probe=probe, optional_for="examples").set_up()
    assert (capsys.readouterr().out, calls()) == (message, [])


def test_failure_of_a_required_entry_exits_and_removes_its_stamp(build):
    working = Environment("it", build, run=["echo >>calls"])
    working.set_up()
    with pytest.raises(SystemExit, match=r"cannot set up it \(this failed: false\)"):
        Environment("it", build, run=["false", "echo >>calls"]).set_up()
    working.set_up()
    assert len(calls()) == 2


@pytest.mark.parametrize("change", ["echo 2 >named.txt", "echo 2 >listed", "rm -r 'a build/own'"])
def test_entry_is_installed_again_after_a_change(change, build):
    for name in ("named.txt", "listed"):
        Path(name).write_text("1\n")
    entry = Environment(
        "it", build, folder="own", run=["mkdir -p {folder}", "cat named.txt >>calls"], inputs=["listed"]
    )
    for command, expected_calls in (("true", 1), ("touch named.txt listed", 1), (change, 2), ("true", 2)):
        subprocess.run(command, shell=True, check=True)
        entry.set_up()
        assert len(calls()) == expected_calls


def test_group_is_installed_again_when_it_or_the_venv_changes(build, monkeypatch):
    Path("python").write_text('#!/bin/sh\necho "$@" >>calls')
    Path("python").chmod(0o755)
    Path("constraints.txt").touch()
    monkeypatch.setattr(sys, "executable", "./python")
    monkeypatch.setattr(sys, "prefix", ".")
    for group, other, created, expected_calls in (
        ("a", "x", 1, 1),
        ("a", "y", 1, 1),
        ("b>=1", "y", 1, 2),
        ("b>=1", "y", 2, 3),
    ):
        Path("pyproject.toml").write_text(f"dependency-groups = {{ it = ['{group}'], other = ['{other}'] }}")
        Path("pyvenv.cfg").touch()
        os.utime("pyvenv.cfg", (created, created))
        Environment("it", build, groups=["it"]).set_up()
        assert len(calls()) == expected_calls
    assert calls()[-1].endswith("--constraint constraints.txt b>=1")
