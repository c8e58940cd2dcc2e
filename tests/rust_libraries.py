"""Libraries that `make test-all` builds before the Python tests that use them. Tests build nothing themselves."""

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

_ROOT = Path(__file__).parents[1]
_TARGET = Path(os.environ.get("CARGO_TARGET_DIR", _ROOT / "target"))


def built_library(name: str, package: str, sources: Sequence[str], *, folder: str = "build/*/*/out") -> Path:
    """Return a library that was built from the current sources, or skip the test without it.

    `sources` are folders below `rust/`, and `folder` is a pattern for where cargo puts the library.
    """
    # A library built before its sources changed may have another wire format than the Python module.
    changed = max(path.stat().st_mtime for source in sources for path in (_ROOT / "rust" / source).rglob("*.rs"))
    paths = [path for profile in ("debug", "release") for path in _TARGET.glob(f"{profile}/{folder}/{name}")]
    library = next((path for path in paths if path.stat().st_mtime >= changed), None)
    if library is None:
        pytest.skip(f"{name} is not built from these sources; cargo test --no-run --package {package} builds it")
    return library
