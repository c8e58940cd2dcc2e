"""`make test-install`: installs a wheel with only its declared dependencies, and runs the README and the demo.

    python -m tests.installation WHEEL [VERSION...]

A version of Python that is not on the path is installed into `.build/pythons`, by micromamba or uv. One that cannot be
had counts as a failure, so that a passing run has tested all of them.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.house.pages import BLOCK
from tests.process.ordinary_user import as_ordinary_user

VERSIONS = ("3.14", "3.15")
ROOT = Path(__file__).parents[1]
STEP_S = 900.0
IMPORT_ALL = """
import importlib, pkgutil, weft
optional = {"asyncpg", "fsspec", "nats", "pandas", "polars", "pyarrow", "sglang", "torch"}
for module in pkgutil.walk_packages(weft.__path__, "weft."):
    try:
        if not module.name.endswith(("__main__", ".libweft_preload")):
            importlib.import_module(module.name)
    except ModuleNotFoundError as error:
        assert error.name in optional, f"{module.name} imports {error.name}, which was not installed"
"""


class StepFailedError(Exception):
    """A command failed; the message has its output."""


def run(*command: str | Path, **variables: str) -> str:
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | variables
    done = subprocess.run(command, capture_output=True, text=True, timeout=STEP_S, cwd="/", env=environment)
    if done.returncode:
        raise StepFailedError(f"{done.stdout}{done.stderr}".strip()[-3_000:])
    return done.stdout.strip()


def find_python(version: str) -> Path:
    """Return an interpreter of this version, and install it if need be."""
    # A shim of pyenv exists for versions that are not selected, and fails.
    found = shutil.which(f"python{version}")
    if found and subprocess.run([found, "-c", "import ensurepip"], capture_output=True).returncode == 0:
        return Path(found)
    folder = ROOT / ".build" / "pythons" / version
    if (python := folder / "bin" / "python").exists():
        return python
    if shutil.which("micromamba"):
        # There are free-threaded builds too, which the wheel does not fit.
        wanted = f"python={version}.*=*_cp{version.replace('.', '')}"
        run("micromamba", "create", "--yes", "--prefix", folder, "--channel", "conda-forge", wanted)
        return python
    if shutil.which("uv"):
        run("uv", "python", "install", "--no-bin", version, UV_PYTHON_INSTALL_DIR=str(folder))
        return Path(run("uv", "python", "find", "--managed-python", version, UV_PYTHON_INSTALL_DIR=str(folder)))
    raise StepFailedError(f"there is no python{version}; install it, micromamba or uv, or leave it out with PYTHONS=")


def check(wheel: Path, version: str) -> None:
    environment = ROOT / ".build" / "installed-wheels" / version
    python = environment / "bin" / "python"
    run(find_python(version), "-m", "venv", "--clear", environment)
    run(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", wheel)
    run(python, "-c", IMPORT_ALL)
    user = as_ordinary_user(may_serve_faults=False, python=python) if os.geteuid() == 0 else []
    run(*user, python, ROOT / "tests" / "documented_programs.py", "readme")
    if "the output matches a run without Weft" not in (story := run(*user, environment / "bin" / "weft", "demo")):
        raise StepFailedError(f"weft demo skipped its `weft run` step:\n{story[-1_000:]}")
    shutil.rmtree(environment)


def check_documented_commands(wheel: Path) -> None:
    """Install the wheel with the commands of the first guide, in an empty home directory."""
    guide = (ROOT / "docs" / "guide" / "start.md").read_text()
    [commands] = [text for _, text in BLOCK.findall(guide) if "python3 -m venv" in text]
    with tempfile.TemporaryDirectory() as home:
        shutil.copy(wheel, home)
        # Only the shell's ~ moves, so that pip keeps its configuration.
        script = f"{commands.replace('~', home)}\nweft --help >&2; command -v weft"
        assert run("sh", "-ec", script).endswith(f"{home}/weft/bin/weft")
    print("the guide's installation commands work", flush=True)


def main(wheel: str, *versions: str) -> int:
    check_documented_commands(Path(wheel).absolute())
    failed = []
    for version in versions or VERSIONS:
        try:
            check(Path(wheel).absolute(), version)
        except (StepFailedError, subprocess.TimeoutExpired) as error:
            failed.append(version)
            print(f"Python {version}: FAILED\n{error}", flush=True)
        else:
            print(f"Python {version}: installed, and the README's programs and the demo ran", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
