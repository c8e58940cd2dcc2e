"""Earlier releases of Weft for tests, each built from its commit and kept in `.build/releases`."""

import fcntl
import os
import subprocess
from pathlib import Path

import pytest

_ROOT = Path(__file__).parents[2]
_BUILD_S = 1800.0
_SET_BY_MAKE = ("MAKEFLAGS", "MAKELEVEL", "MFLAGS", "WEFT_FLOORS")
# These tests move little data, so optimization would cost far more time than it saves.
_UNOPTIMIZED = {
    "CARGO_PROFILE_DEV_OPT_LEVEL": "0",
    "CARGO_PROFILE_RELEASE_OPT_LEVEL": "0",
    "CARGO_PROFILE_RELEASE_LTO": "off",
}


def python_of(commit: str) -> Path:
    """Return the Python that has this release installed, and build it if need be: a few minutes the first time."""
    _require(commit)
    folder = _ROOT / ".build" / "releases" / commit
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Another worker may be building it, within its own deadline.
        _build(commit, folder)
    return folder / ".venv" / "bin" / "python"


def package_of(commit: str, folder: Path) -> Path:
    """Extract a release's Python package, and return its entry for PYTHONPATH. A coordinator needs no Rust core."""
    _require(commit)
    archive = subprocess.run(["git", "archive", commit, "python"], cwd=_ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "--extract", "--directory", str(folder)], input=archive.stdout, check=True)
    return folder / "python"


def _require(commit: str) -> None:
    known = subprocess.run(
        ["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=_ROOT, capture_output=True, check=False
    )
    if known.returncode != 0:
        pytest.skip(f"commit {commit} is not in this clone")


def _build(commit: str, folder: Path) -> None:
    if not folder.exists():
        folder.mkdir()
        archive = subprocess.run(["git", "archive", commit], cwd=_ROOT, capture_output=True, check=True)
        subprocess.run(["tar", "--extract", "--directory", str(folder)], input=archive.stdout, check=True)
    environment = {name: value for name, value in os.environ.items() if name not in _SET_BY_MAKE} | _UNOPTIMIZED
    environment["CARGO_TARGET_DIR"] = str(folder / "target")
    made = subprocess.run(
        ["make", "build"], cwd=folder, env=environment, capture_output=True, text=True, timeout=_BUILD_S, check=False
    )
    assert made.returncode == 0, f"{commit} cannot be built: {made.stdout}{made.stderr}"
