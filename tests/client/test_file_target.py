"""Fetched objects replace files only when they are complete."""

import errno
import io
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from weft.client.objects.file_target import fetch_into_path, stream_into_path, write_all
from weft.client.objects.temporary_files import ScratchFile
from weft.model.errors import BadArgument, ObjectUnavailable


def write(content: bytes) -> Callable[[int], None]:
    def fill(descriptor: int) -> None:
        os.write(descriptor, content)

    return fill


def fail(descriptor: int) -> None:
    os.write(descriptor, b"half")
    raise ObjectUnavailable("no holder answers", hash="0" * 64, reasons={})


@pytest.mark.parametrize("folder_is_writable", [True, False])
def test_failed_fetch_keeps_earlier_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder_is_writable: bool
) -> None:
    monkeypatch.setattr("os.access", lambda path, mode: folder_is_writable)
    target = tmp_path / "target"
    target.write_bytes(b"earlier content")
    with pytest.raises(ObjectUnavailable):
        fetch_into_path(fail, target)
    assert target.read_bytes() == b"earlier content"
    fetch_into_path(write(b"new"), target)
    assert target.read_bytes() == b"new"
    assert list(tmp_path.iterdir()) == [target]


def test_file_can_have_longest_name(tmp_path: Path) -> None:
    target = tmp_path / ("n" * 255)
    fetch_into_path(write(b"new"), target)
    assert target.read_bytes() == b"new"


def test_folder_is_synced_after_rename(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[list[Path]] = []
    monkeypatch.setattr(
        "weft.client.objects.file_target.sync_directory", lambda folder: synced.append(list(folder.iterdir()))
    )
    fetch_into_path(write(b"new"), tmp_path / "target")
    assert synced == [[tmp_path / "target"]]


def test_missing_folder_is_named(tmp_path: Path) -> None:
    with pytest.raises(BadArgument, match=r"missing/target cannot be written: No such file"):
        fetch_into_path(write(b"new"), tmp_path / "missing" / "target")


def test_targets_keep_their_kind(tmp_path: Path) -> None:
    target, other_name, link, shared = (tmp_path / name for name in ("target", "other", "link", "shared"))
    target.write_bytes(b"earlier and longer")
    other_name.hardlink_to(target)
    link.symlink_to("target")
    shared.touch()
    shared.chmod(0o664)
    stream_into_path(lambda put: put(b"new"), link)
    stream_into_path(lambda put: put(b"new"), shared)
    assert link.is_symlink()
    assert target.read_bytes() == other_name.read_bytes() == b"new"
    assert shared.stat().st_mode & 0o777 == 0o664


def test_pipe_gets_content_as_it_arrives(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reading = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)

    def produce(put: Callable[[bytes], None]) -> None:
        put(b"one")
        assert os.read(reading, 10) == b"one"

    stream_into_path(produce, pipe)
    os.close(reading)
    assert pipe.is_fifo()


@pytest.mark.parametrize("write_into", [stream_into_path, fetch_into_path])
def test_own_open_file_is_continued(tmp_path: Path, write_into: Callable[[Any, Path], None]) -> None:
    with (tmp_path / "target").open("wb", buffering=0) as file:
        file.write(b"header ")
        link = tmp_path / "stdout"
        link.symlink_to(f"/proc/self/fd/{file.fileno()}")
        content = write(b"new") if write_into is fetch_into_path else (lambda put: put(b"new"))
        write_into(content, link)
    assert (tmp_path / "target").read_bytes() == b"header new"


def test_full_device_is_reported() -> None:
    with pytest.raises(BadArgument, match="/dev/full cannot be written: No space left"):
        stream_into_path(lambda put: put(b"lost"), "/dev/full")


def test_full_disk_for_temporary_files_names_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.client.objects.temporary_files.tempfile.TemporaryFile", partial(open, "/dev/full", "r+b"))
    with ScratchFile() as file, pytest.raises(OSError, match="set TMPDIR to a directory with more room"):
        file.write(b"content")


def test_partial_writes_are_completed() -> None:
    class Slow(io.BytesIO):
        def write(self, part: Any) -> int:
            return super().write(bytes(part)[:2])

    slow = Slow()
    write_all(slow, b"12345")
    assert slow.getvalue() == b"12345"


def test_full_disk_keeps_file_that_is_overwritten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("os.posix_fallocate", refuse)
    target = tmp_path / "target"
    target.write_bytes(b"earlier content")
    (tmp_path / "other name").hardlink_to(target)
    with pytest.raises(BadArgument, match="No space left"):
        fetch_into_path(write(b"new"), target)
    assert target.read_bytes() == b"earlier content"


def test_successor_of_a_private_file_is_private_while_it_is_written(tmp_path: Path) -> None:
    (target := tmp_path / "target").touch(0o600)
    modes = []
    fetch_into_path(lambda descriptor: modes.append(os.fstat(descriptor).st_mode & 0o777), target)
    assert modes == [0o600]
