"""Replacing a file atomically."""

from pathlib import Path

import pytest

from weft.runtime.files import replace_file, replacing


def test_failed_write_leaves_only_the_old_file(tmp_path: Path) -> None:
    replace_file(path := tmp_path / "key", b"old")
    with pytest.raises(ZeroDivisionError), replacing(path) as file:
        file.write(bytes(1 // 0))
    assert [(one.name, one.read_bytes()) for one in tmp_path.iterdir()] == [("key", b"old")]


def test_overlapping_writers_do_not_mix_their_content(tmp_path: Path) -> None:
    path = tmp_path / ("n" * 255)
    with replacing(path) as file:
        file.write(b"first")
        replace_file(path, b"the second")
        assert path.read_bytes() == b"the second"
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"first", 0o600)
