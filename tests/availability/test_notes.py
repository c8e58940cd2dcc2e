"""The file with the cursors and the posted blobs: what survives a crash, and what is refused."""

import asyncio
import shutil
from pathlib import Path

import pytest

from weft.ledger.availability.notes import FILE_NAME, Notes
from weft.model.errors import PendingFailed


def copy_of_open_file(directory: Path) -> Path:
    """Write twenty notes, and return the write-ahead log of a copy that was made before the file was closed."""
    (directory / "living").mkdir()

    async def fill() -> None:
        notes = Notes(directory / "living")
        for number in range(20):
            await notes.put({"last": str(number)})
        # Only a power cut would show the difference, so the test reads the setting.
        assert await notes.ask("PRAGMA synchronous") == [(2,)]
        shutil.copytree(directory / "living", directory / "copy")
        await notes.close()

    asyncio.run(fill())
    return directory / "copy" / f"{FILE_NAME}-wal"


def last_note(directory: Path) -> str:
    notes = Notes(directory)
    asyncio.run(notes.close())
    return notes.get("last")


@pytest.mark.parametrize(("torn_bytes", "last"), [(0, "19"), (1, "18"), (100, "18")])
def test_torn_end_is_cut_off(tmp_path: Path, torn_bytes: int, last: str) -> None:
    log = copy_of_open_file(tmp_path)
    log.write_bytes(log.read_bytes()[: -torn_bytes or None])
    log.with_name(f"{FILE_NAME}.tail").unlink()
    assert last_note(log.parent) == last


async def test_failed_change_leaves_nothing() -> None:
    notes = Notes(None)
    with pytest.raises(PendingFailed, match="cannot be written"):
        await notes.put({"a": "1"}, ("DELETE FROM nowhere", ()))
    assert (notes.get("a"), await notes.ask("SELECT * FROM notes")) == ("", [])
    await notes.close()


def test_foreign_file_is_refused_by_name(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_bytes(b"nonsense" * 1_000)
    with pytest.raises(PendingFailed, match=FILE_NAME):
        Notes(tmp_path)
