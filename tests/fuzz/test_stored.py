"""Damaged files beside a coordinator's journal."""

import asyncio
from pathlib import Path

import pytest

from tests.fuzz.stored import notes_files, read_changed_notes
from weft.coordinator.recovery.replaced_journal import finish_exchange
from weft.ledger.availability.notes import Notes
from weft.ledger.availability.posted_blobs import has_listed_blobs
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import UNFINISHED
from weft.model.errors import JournalFailed, PendingFailed
from weft.model.signing_keys import Domain, SigningKey


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("shipped", "ab ²", "'shipped' has no valid number"),
        ("shipped", b"ab 4", "a row is invalid"),
        ("acknowledged", "ab 6x", "'acknowledged' has no valid number"),
        ("stretches", '[{"role":', "'stretches' is invalid"),
        ("stretches", '[{"role":"secondary","first":5,"last":-6,"proof":""}]', "impossible position"),
        ("publisher", "xy", "'publisher' is no key"),
        ("anchor", "ab x", "'anchor' has no valid number"),
        ("commits", "x", "'commits' has no valid number"),
        ("position", "x", "a row is invalid"),
        ("source", "tertiary", "a row is invalid"),
        ("count", None, "a row is invalid"),
    ],
)
def test_damaged_note_is_refused_with_a_remedy(
    name: str, value: object, cause: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(PendingFailed, match=f"availability.sqlite is damaged: .*{cause}.*weft ledger rebuild"):
        read_changed_notes(notes_files(), name, value)


def test_missing_counts_are_refused() -> None:
    notes = Notes(None)
    asyncio.run(notes.put({}, ("DELETE FROM counts", ())))
    with pytest.raises(PendingFailed, match="is damaged"):
        has_listed_blobs(notes)
    asyncio.run(notes.close())


@pytest.mark.parametrize("content", [b"", b"\xff"])
def test_damaged_note_of_a_rebuild_is_refused(tmp_path: Path, content: bytes) -> None:
    (tmp_path / UNFINISHED).mkdir()
    (tmp_path / UNFINISHED / "exchange").write_bytes(content)
    with pytest.raises(JournalFailed, match="exchange is damaged"):
        finish_exchange(tmp_path, SnapshotFolder(tmp_path / "snapshots", SigningKey(bytes(32), Domain.PUBLISHER)))
