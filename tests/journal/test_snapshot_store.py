"""Snapshot files: written whole or not at all, and checked for damage before use."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.core import CoreHarness, register_node
from harness.fakes import SECRET
from weft.ledger.core.snapshot import describe, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.ledger.journal.envelope import unwrap
from weft.ledger.journal.snapshot_store import SnapshotFolder, join_pieces, seal_snapshot, unseal_snapshot
from weft.model.errors import SnapshotDamaged, SnapshotFailed
from weft.model.signing_keys import Domain, SigningKey

KEY = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
CORE = CoreHarness.with_cluster(*(register_node(str(number)) for number in range(50)))
SNAPSHOT = describe(CORE.state)
LATER = CoreHarness.with_cluster(*(register_node(str(number)) for number in range(50)))
for number in range(50, 60):
    LATER.execute(register_node(str(number)))


def folder(path: Path) -> SnapshotFolder:
    made = SnapshotFolder(path / "snapshots", KEY)
    made.open()
    return made


@pytest.fixture
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make pieces so small that every snapshot has several."""
    monkeypatch.setattr("weft.ledger.journal.snapshot_store.SNAPSHOT_PIECE_BYTES", 1_000)


def test_snapshot_is_read_back(tmp_path: Path, small_pieces: None) -> None:
    folder(tmp_path).write(SNAPSHOT)
    again = folder(tmp_path)
    assert again.positions() == [SNAPSHOT.position]
    assert len(again.envelopes(SNAPSHOT.position)) > 5
    assert snapshot_bytes(again.read(SNAPSHOT.position)) == snapshot_bytes(SNAPSHOT)


def test_only_newest_snapshots_are_kept(tmp_path: Path) -> None:
    kept = folder(tmp_path)
    core = CoreHarness.with_cluster()
    for number in range(5):
        core.execute(register_node(str(number)))
        kept.write(describe(core.state))
    assert len(kept.positions()) == 2
    assert kept.positions()[0] == core.state.marks.position


def test_pieces_may_be_unordered_and_repeated(small_pieces: None) -> None:
    envelopes = seal_snapshot(SNAPSHOT, KEY)
    shuffled = [*reversed(envelopes), *envelopes[:2]]
    assert state_digest(restore(unseal_snapshot(shuffled, (KEY.public,)))) == SNAPSHOT.state_digest


def test_missing_or_foreign_piece_is_refused(small_pieces: None) -> None:
    envelopes = seal_snapshot(SNAPSHOT, KEY)
    with pytest.raises(SnapshotDamaged, match="pieces"):
        unseal_snapshot(envelopes[:-1], (KEY.public,))
    with pytest.raises(SnapshotDamaged, match="mixed"):
        unseal_snapshot([*envelopes[:-1], seal_snapshot(describe(LATER.state), KEY)[-1]], (KEY.public,))
    with pytest.raises(SnapshotDamaged, match="has no pieces"):
        join_pieces([])
    assert unwrap(envelopes[0], (KEY.public,)).sequence == SNAPSHOT.position


def test_snapshot_of_other_cluster_is_refused(tmp_path: Path) -> None:
    folder(tmp_path).write(SNAPSHOT)
    other = SnapshotFolder(tmp_path / "snapshots", SigningKey.from_secret(b"another secret", Domain.PUBLISHER))
    with pytest.raises(SnapshotDamaged, match="not this cluster's"):
        other.read(SNAPSHOT.position)


def test_any_changed_byte_or_truncation_is_detected(tmp_path: Path, small_pieces: None) -> None:
    kept = folder(tmp_path)
    path = kept.write(SNAPSHOT)
    content = path.read_bytes()
    for position in range(0, len(content), max(1, len(content) // 97)):
        path.write_bytes(content[:position] + bytes([content[position] ^ 4]) + content[position + 1 :])
        with pytest.raises(SnapshotDamaged, match=str(SNAPSHOT.position)):
            kept.read(SNAPSHOT.position)
        path.write_bytes(content[:position])
        with pytest.raises(SnapshotDamaged):
            kept.read(SNAPSHOT.position)


def test_renamed_file_is_refused(tmp_path: Path) -> None:
    kept = folder(tmp_path)
    path = kept.write(SNAPSHOT)
    path.rename(path.with_name(f"{99:016d}.snapshot"))
    with pytest.raises(SnapshotDamaged, match="99"):
        kept.read(kept.positions()[0])


def test_write_error_is_reported(tmp_path: Path) -> None:
    kept = SnapshotFolder(tmp_path / "not" / "there", KEY)
    with pytest.raises(SnapshotFailed, match="there"):
        kept.write(SNAPSHOT)


def test_failed_write_leaves_no_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    kept = folder(tmp_path)
    monkeypatch.setattr("os.fsync", fail)
    with pytest.raises(SnapshotFailed, match="No space left"):
        kept.write(SNAPSHOT)
    assert list(kept.directory.iterdir()) == []


@pytest.mark.parametrize("step", ["_write_file", "_name", "_sync_directory", "_remove_old"])
@pytest.mark.parametrize("when", ["before", "after"])
def test_kill_while_writing_leaves_valid_snapshot(tmp_path: Path, step: str, when: str) -> None:
    first = CoreHarness.with_cluster(*(register_node(str(number)) for number in range(5)))
    folder(tmp_path).write(describe(first.state))
    program = """
import os, sys
from pathlib import Path
from tests.journal.test_snapshot_store import KEY, SNAPSHOT, LATER, SnapshotFolder, describe
path, step, when = sys.argv[1:]
kept = SnapshotFolder(Path(path) / "snapshots", KEY)
inner = getattr(kept, step)
def killed(*arguments):
    if when == "after":
        inner(*arguments)
    os.kill(os.getpid(), 9)
setattr(kept, step, killed)
kept.open()
kept.write(describe(LATER.state))
"""
    ended = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path), step, when],
        check=False,
        timeout=30,
        env={**os.environ, "PYTHONPATH": f"python{os.pathsep}."},
    )
    assert ended.returncode == -9
    kept = folder(tmp_path)
    found = [kept.read(position).state_digest for position in kept.positions()]
    before, after = describe(first.state).state_digest, describe(LATER.state).state_digest
    assert found[0] in (before, after)
    assert (found[0] == after) == (step not in ("_write_file", "_name") or (step, when) == ("_name", "after"))
    assert list((tmp_path / "snapshots").glob("*.unfinished")) == []
