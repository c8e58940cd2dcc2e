"""`weft run` states a cause for unpaged memory only if /proc shows it."""

import struct
from pathlib import Path

import pytest

from weft.jobs.diagnostics.unserved_causes import find_cause
from weft.jobs.unservable_programs import LIBRARY


def mapping(name: str, kib: int, locked_kib: int = 0) -> str:
    return f"1000-2000 rw-p 00000000 00:00 0 {name}\nAnonymous: {kib} kB\nLocked: {locked_kib} kB\n"


@pytest.mark.parametrize(
    ("maps", "is_secure", "root", "cause"),
    [
        (mapping("", 9), 1, "/", "because it was started setuid"),
        (mapping("", 9), 0, "/proc/self", "does not exist in its container"),
        (mapping("", 9), 0, "/", "check that its user can read"),
        (mapping(str(LIBRARY), 1) + mapping("", 9, 9), 0, "/", "has locked that memory"),
        (mapping(str(LIBRARY), 1) + mapping("", 9), 0, "/", "the cause is unknown"),
        (mapping(str(LIBRARY), 1) + mapping("[stack]", 9), 0, "/", "is its stack"),
    ],
)
def test_cause_follows_from_evidence(tmp_path: Path, maps: str, is_secure: int, root: str, cause: str) -> None:
    (tmp_path / "smaps").write_text(maps)
    (tmp_path / "environ").write_text(f"LD_PRELOAD={LIBRARY}\0")
    (tmp_path / "auxv").write_bytes(struct.pack("4L", 23, is_secure, 0, 0))
    (tmp_path / "exe").symlink_to("/bin/sh")
    (tmp_path / "root").symlink_to(root)
    assert cause in find_cause(tmp_path, is_connected=True)
