"""Snapshots without their batches: they are used where they agree with the batches, and doubts are reported."""

from collections.abc import Sequence

import msgspec
import pytest

from harness.core import CoreHarness, register_node
from tests.availability.test_log_assembly import KEY, blobs_of, rebuild
from weft.ledger.core.replay import TERMS_REMEMBERED_MAX
from weft.ledger.core.snapshot import describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.ledger.journal.snapshot_lineage import Doubt
from weft.ledger.journal.snapshot_store import seal_snapshot
from weft.model.commands import OpenTerm
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import JournalDamaged
from weft.model.ids import Position

FORK = 6
"""The last position that both branches have."""


def core_until_fork() -> CoreHarness:
    """Return a log in its first term, up to the fork."""
    core = CoreHarness.with_cluster()
    while len(core.log) < FORK:
        core.execute(register_node(f"common-{len(core.log)}"))
    return core


def branch(name: str, *, terms: int, count: int = 4) -> CoreHarness:
    """Continue the log after the fork: begin this many terms, the first at once, and add nodes in each."""
    core = core_until_fork()
    for number in range(max(terms, 1)):
        if terms:
            core.execute(OpenTerm(writer=f"{name}-{number}", address=""))
        for index in range(count):
            core.execute(register_node(f"{name}-{number}-{index}"))
    return core


def pieces_of(core: CoreHarness, *, old: bool = False) -> list[bytes]:
    snapshot = describe(core.state)
    return seal_snapshot(msgspec.structs.replace(snapshot, terms=()) if old else snapshot, KEY)


def outcome(*contents: Sequence[bytes]) -> tuple[bytes, list[Doubt]]:
    target, _ = rebuild(*contents)
    return state_digest(target.state), target.doubts


def test_snapshot_of_abandoned_branch_with_higher_term_is_rejected() -> None:
    abandoned, continued = branch("lost", terms=3), branch("lived-on", terms=1)
    assert abandoned.state.ledger is not None
    assert continued.state.ledger is not None
    assert abandoned.state.ledger.term > continued.state.ledger.term
    for contents in (
        [[*blobs_of(continued.log), *pieces_of(abandoned)]],
        [pieces_of(abandoned), blobs_of(continued.log)],
    ):
        digest, doubts = outcome(*contents)
        assert digest == state_digest(continued.state)
        (doubt,) = doubts
        marks = abandoned.state.marks
        assert (doubt.position, doubt.term, doubt.log_digest) == (marks.position, 4, marks.log_digest)
        assert not doubt.is_followed
        for part in (str(marks.position), "term 4", marks.log_digest.hex(), f"differ from position {FORK + 1}"):
            assert part in str(doubt)


def test_snapshot_of_restarted_abandoned_branch_is_rejected() -> None:
    abandoned, continued = core_until_fork(), branch("lived-on", terms=1)
    for number in range(4):
        abandoned.execute(register_node(f"went-on-{number}"))
        abandoned.execute(OpenTerm(writer=f"restart-{number}", address=""))
    digest, (doubt,) = outcome([*pieces_of(abandoned), *blobs_of(continued.log)])
    assert digest == state_digest(continued.state)
    assert "abandoned" in str(doubt)


def test_batches_after_rejected_snapshot_are_ignored() -> None:
    abandoned, continued = core_until_fork(), branch("lived-on", terms=1)
    for number in range(4):
        abandoned.execute(register_node(f"went-on-{number}"))
        abandoned.execute(OpenTerm(writer=f"restart-{number}", address=""))
    pieces, end = pieces_of(abandoned), len(abandoned.log)
    for number in range(3):
        abandoned.execute(register_node(f"rests-{number}"))
    digest, _ = outcome([*pieces, *blobs_of(continued.log)], blobs_of(abandoned.log[end:]))
    assert digest == state_digest(continued.state)


def test_snapshot_of_continued_branch_outweighs_abandoned_batches() -> None:
    abandoned, continued = branch("given-up", terms=0), branch("lived-on", terms=1, count=9)
    digest, (doubt,) = outcome(blobs_of(abandoned.log), pieces_of(continued))
    assert digest == state_digest(continued.state)
    assert doubt.is_followed
    assert f"at position {FORK + 1}, and are dropped from that position onward" in str(doubt)


def test_snapshot_that_continues_log_raises_no_doubt() -> None:
    core = branch("only", terms=3)
    end = len(core.log)
    pieces = pieces_of(core)
    core.execute(register_node("after"))
    everything = blobs_of(core.log)
    for contents in ([*everything[:FORK], *pieces], [*everything[:9], *pieces, *everything[end:]]):
        digest, doubts = outcome(contents)
        assert doubts == []
        assert digest == state_digest((core if len(contents) > FORK + 1 else branch("only", terms=3)).state)
    assert outcome([*pieces, *everything[end:]]) == (state_digest(core.state), [])


@pytest.mark.parametrize("before", [0, FORK])
def test_snapshot_of_older_version_raises_doubt(before: int) -> None:
    core = branch("only", terms=3)
    digest, (doubt,) = outcome([*blobs_of(core.log[:before]), *pieces_of(core, old=True)])
    assert digest == state_digest(core.state)
    assert doubt.is_followed
    assert "it is unknown whether" in str(doubt)
    assert str(core.state.marks.position) in str(doubt)
    assert core.state.marks.log_digest.hex() in str(doubt)


def test_snapshot_of_older_version_yields_to_later_term() -> None:
    abandoned, continued = branch("lost", terms=0, count=12), branch("lived-on", terms=1)
    digest, (doubt,) = outcome([*blobs_of(continued.log), *pieces_of(abandoned, old=True)])
    assert digest == state_digest(continued.state)
    assert not doubt.is_followed


def test_batches_behind_gap_are_not_dropped_for_foreign_snapshot() -> None:
    abandoned, continued = branch("lost", terms=3), branch("lived-on", terms=1, count=20)
    behind_the_gap = blobs_of(continued.log[FORK + 1 :])
    for before in (0, 3):
        with pytest.raises(JournalDamaged, match="was skipped") as damage:
            rebuild([*blobs_of(continued.log[:before]), *behind_the_gap, *pieces_of(abandoned)])
        assert damage.value.position == before + 1
    # A snapshot of the same branch fills the gap.
    early = core_until_fork()
    early.execute(OpenTerm(writer="lived-on-0", address=""))
    digest, doubts = outcome([*behind_the_gap, *pieces_of(early), *pieces_of(abandoned)])
    assert digest == state_digest(continued.state)
    assert [doubt.is_followed for doubt in doubts] == [False]


def test_two_snapshots_at_one_position_are_told_apart() -> None:
    abandoned, continued = branch("lost", terms=1), branch("lived-on", terms=1)
    assert abandoned.state.marks.position == continued.state.marks.position
    for pieces in ([*pieces_of(abandoned), *pieces_of(continued)], [*pieces_of(continued), *pieces_of(abandoned)]):
        digest, _ = outcome([*blobs_of(continued.log[: FORK + 2]), *pieces])
        assert digest == state_digest(continued.state)


def test_incomplete_snapshot_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.journal.snapshot_store.SNAPSHOT_PIECE_BYTES", 512)
    pieces = pieces_of(branch("only", terms=3))
    assert len(pieces) > 2
    with pytest.raises(JournalDamaged, match="no part of this cluster's log"):
        rebuild(pieces[1:])


def test_state_remembers_beginnings_of_recent_terms() -> None:
    core = branch("only", terms=3)
    terms = core.state.terms
    assert [begin.term for begin in terms] == [1, 2, 3, 4]
    for begin in terms:
        assert begin.digest == core.log[begin.position - 1].digest
        assert begin.parent == core.log[begin.position - 1].batch.parent
    target, _ = rebuild(blobs_of(core.log))
    assert target.state.terms == terms
    assert restore(describe(core.state)).terms == terms
    for _ in range(TERMS_REMEMBERED_MAX):
        core.execute(OpenTerm(writer="again", address=""))
    assert len(core.state.terms) == TERMS_REMEMBERED_MAX
    assert core.state.terms[-1].position == len(core.log)


def test_snapshot_without_terms_has_same_format_and_state() -> None:
    snapshot = describe(branch("only", terms=2).state)
    fields = msgspec.msgpack.decode(snapshot_bytes(snapshot))
    del fields["terms"]
    old = parse_snapshot(canonical_bytes(fields), Position(snapshot.position))
    assert old.format == snapshot.format == 1
    assert state_digest(restore(old)) == state_digest(restore(snapshot))
