"""What pip calls to build Weft (PEP 517): maturin, after the library that `weft run` loads into programs.

maturin builds one Rust library for a package. So that every installation has both, however it was made, this builds the
other one first and leaves it where maturin finds it.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import maturin
from maturin import (
    build_sdist,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    get_requires_for_build_wheel,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

_LIBRARY = "libweft_preload.so"


def build_wheel(folder: str, settings: dict[str, Any] | None = None, metadata: str | None = None) -> str:
    """Build a wheel in `folder`. Returns its name."""
    _build_library()
    return maturin.build_wheel(folder, _with_stub(settings), metadata)


def build_editable(folder: str, settings: dict[str, Any] | None = None, metadata: str | None = None) -> str:
    """The same for `pip install --editable`."""
    _build_library()
    return maturin.build_editable(folder, _with_stub(settings), metadata)


def _with_stub(settings: dict[str, Any] | None) -> dict[str, Any]:
    """The caller's arguments for maturin, and the one with which it writes `_native.pyi`."""
    return {"maturin.build-args": [*maturin.get_maturin_pep517_args(settings), "--generate-stubs"]}


def _build_library() -> None:
    root = Path(__file__).resolve().parents[1]
    command = ["cargo", "build", "--release", "--package", "weft-preload"]
    if subprocess.run(command, cwd=root, check=False).returncode != 0:  # noqa: S603 - no shell
        sys.exit("weft: the Rust library could not be built; Weft needs a Rust toolchain and a C compiler")
    built = Path(os.environ.get("CARGO_TARGET_DIR", root / "target")) / "release" / _LIBRARY
    shutil.copy(built, root / "python" / "weft" / _LIBRARY)
