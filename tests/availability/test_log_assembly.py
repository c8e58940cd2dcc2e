"""Rebuilding the state from the journal, from layers in any order, and from snapshots.

Damage is reported by position.
"""

import asyncio
import random
from collections.abc import Sequence

import pytest

from harness.core import CoreHarness, append_all, register_node
from harness.fakes import SECRET, CountingRandom, FakeClock
from weft.ledger.availability.catalogue import Catalogue
from weft.ledger.availability.layer import Cursor, Kept, Scan
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.log_assembly import (
    JournalTarget,
    Progress,
    Target,
    _Assembly,
    rebuild_from_journal,
    rebuild_from_layers,
)
from weft.ledger.core.snapshot import describe, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.ledger.journal.snapshot_store import seal_snapshot
from weft.model.batch import SealedBatch
from weft.model.commands import OpenTerm
from weft.model.errors import BlobPruned, JournalDamaged, JournalTrimmed
from weft.model.ids import Position
from weft.model.signing_keys import Domain, SigningKey

KEY = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
OTHER = SigningKey.from_secret(b"another cluster's", Domain.PUBLISHER)


def make_core(count: int = 40) -> CoreHarness:
    core = CoreHarness.with_cluster()
    for number in range(count):
        core.execute(register_node(str(number)))
    return core


CORE = make_core()
LOG = CORE.log
HALF = make_core(20)


def envelope(sealed: SealedBatch, key: SigningKey = KEY) -> bytes:
    return wrap(key, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body)


def rebuild(*contents: Sequence[bytes], target: Target | None = None) -> tuple[Target, list[Progress]]:
    """Rebuild from layers with these blobs. Return the target and the reported progress."""
    reports: list[Progress] = []
    target = target or Target()

    async def main() -> None:
        layers = [MemoryLayer(FakeClock(), CountingRandom()) for _ in contents]
        for layer, content in zip(layers, contents, strict=True):
            for blob in content:
                await layer.put(blob)
        await rebuild_from_layers(layers, (KEY.public,), target, reports.append)

    asyncio.run(main())
    return target, reports


def shuffled(blobs: Sequence[bytes], seed: int) -> list[bytes]:
    mixed = list(blobs)
    random.Random(seed).shuffle(mixed)
    return mixed


@pytest.mark.parametrize("seed", range(5))
def test_rebuild_ignores_order_and_foreign_blobs(seed: int) -> None:
    ours = [envelope(sealed) for sealed in LOG]
    foreign = [envelope(sealed, OTHER) for sealed in LOG[:5]] + [b"not an envelope", b""]
    target, reports = rebuild(shuffled([*ours, *foreign], seed))
    assert state_digest(target.state) == state_digest(CORE.state)
    assert snapshot_bytes(describe(target.state)) == snapshot_bytes(describe(CORE.state))
    assert (reports[-1].position, reports[-1].passed_over) == (len(LOG), 7)


def test_layers_complement_each_other() -> None:
    ours = [envelope(sealed) for sealed in LOG]
    target, _ = rebuild([blob for index, blob in enumerate(ours) if index % 3], ours[::3])
    assert state_digest(target.state) == state_digest(CORE.state)


@pytest.mark.parametrize("gone", [1, 7, 41])
def test_gap_is_reported_by_position(gone: int) -> None:
    with pytest.raises(JournalDamaged) as damage:
        rebuild([envelope(sealed) for sealed in LOG if sealed.batch.position != gone])
    assert damage.value.position == gone


def test_changed_batch_is_missing() -> None:
    blobs = [envelope(sealed) for sealed in LOG]
    blobs[9] = blobs[9][:200] + bytes([blobs[9][200] ^ 1]) + blobs[9][201:]
    with pytest.raises(JournalDamaged) as damage:
        rebuild(blobs)
    assert damage.value.position == 10


def test_rebuild_from_empty_layer_fails() -> None:
    with pytest.raises(JournalDamaged, match="no part of this cluster's log"):
        rebuild([b"foreign"])


def test_snapshot_replaces_pruned_batches() -> None:
    pieces = seal_snapshot(describe(HALF.state), KEY)
    after = [envelope(sealed) for sealed in LOG[HALF.state.marks.position :]]
    for before in ([], [envelope(sealed) for sealed in LOG[:5]]):
        target, _ = rebuild(shuffled([*before, *after, *pieces], 3))
        assert target.began_at == HALF.state.marks.position
        assert snapshot_bytes(describe(target.state)) == snapshot_bytes(describe(CORE.state))


class PrunedLayer(MemoryLayer):
    """A layer that has deleted its first blobs."""

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        if not after:
            raise BlobPruned("gone", layer=self.name, after=str(5))
        return await super().scan(after, count_max)


@pytest.mark.parametrize("has_snapshot", [True, False])
def test_pruned_layer_needs_snapshot(has_snapshot: bool) -> None:
    async def main() -> None:
        layer, target = PrunedLayer(FakeClock(), CountingRandom()), Target()
        for blob in [*blobs_of(LOG), *(seal_snapshot(describe(HALF.state), KEY) if has_snapshot else ())]:
            await layer.put(blob)
        await rebuild_from_layers([layer], (KEY.public,), target, lambda _: None)
        assert state_digest(target.state) == state_digest(CORE.state)

    if has_snapshot:
        asyncio.run(main())
        return
    with pytest.raises(JournalDamaged) as damage:
        asyncio.run(main())
    assert damage.value.position == 1


@pytest.mark.parametrize("restarts", [0, 4])
def test_snapshot_of_abandoned_branch_is_ignored(restarts: int) -> None:
    fork, abandoned, continued = forked(6, 2, restarts=restarts)
    pieces = seal_snapshot(describe(abandoned.state), KEY)
    one, other = blobs_of(abandoned.log), blobs_of(continued.log)
    contents = [[[*one, *pieces], other], [other, [*pieces, *one[fork:]]], [[*other, *pieces]]]
    for content in contents:
        target, _ = rebuild(*content)
        assert state_digest(target.state) == state_digest(continued.state)


async def test_passed_snapshots_are_not_kept_in_memory() -> None:
    target = Target()
    assembly = _Assembly(target, None, {}, Position(0))
    catalogue, layer = Catalogue((KEY.public,)), MemoryLayer(FakeClock(), CountingRandom())
    pieces = [catalogue.enter(layer, Kept("", 0, blob)) for blob in seal_snapshot(describe(HALF.state), KEY)]
    for piece in pieces:
        assembly.offer(piece)
    assert assembly._pieces
    for sealed in LOG:
        assembly.offer(catalogue.enter(layer, Kept("", 0, envelope(sealed))))
    await assembly.go_on()
    for piece in pieces:
        assembly.offer(piece)
    assert not assembly._pieces
    await assembly.finish("memory")
    assert state_digest(target.state) == state_digest(CORE.state)


def test_rebuild_from_snapshot_alone() -> None:
    target, _ = rebuild(seal_snapshot(describe(CORE.state), KEY))
    assert state_digest(target.state) == state_digest(CORE.state)


def test_followed_batch_wins_at_one_position() -> None:
    never = make_core(3)
    never.execute(register_node("never-committed"))
    rival = never.log[-1]
    assert rival.batch.parent == LOG[rival.batch.position - 1].batch.parent
    target, _ = rebuild([envelope(rival), *(envelope(sealed) for sealed in LOG)])
    assert state_digest(target.state) == state_digest(CORE.state)
    position = rival.batch.position
    with pytest.raises(JournalDamaged, match="two batches claim"):
        rebuild([envelope(rival), *(envelope(sealed) for sealed in LOG[:position])])


@pytest.mark.parametrize("count", [2, 3, 6])
def test_branch_of_later_term_wins(count: int) -> None:
    abandoned, continued = make_core(3), make_core(3)
    for number in range(count):
        abandoned.execute(register_node(f"given-up-{number}"))
    continued.execute(OpenTerm(writer="again", address=""))
    for number in range(2):
        continued.execute(register_node(f"lived-on-{number}"))
    fork = len(make_core(3).log)
    beginning = [envelope(sealed) for sealed in continued.log[:fork]]
    one, other = ([envelope(sealed) for sealed in core.log[fork:]] for core in (abandoned, continued))
    for mixed in ([*one, *other, *beginning], [*other, *one, *beginning]):
        target, _ = rebuild(mixed)
        assert state_digest(target.state) == state_digest(continued.state)


def forked(abandoned_count: int, continued_count: int, *, restarts: int = 0) -> tuple[int, CoreHarness, CoreHarness]:
    """Return the position of a fork, a core that was abandoned after it, and one that continued in a later term."""
    abandoned, continued = make_core(3), make_core(3)
    fork = len(abandoned.log)
    for number in range(abandoned_count):
        abandoned.execute(register_node(f"given-up-{number}"))
        if number < restarts:
            abandoned.execute(OpenTerm(writer=f"restart-{number}", address=""))
    continued.execute(OpenTerm(writer="again", address=""))
    for number in range(continued_count):
        continued.execute(register_node(f"lived-on-{number}"))
    return fork, abandoned, continued


def blobs_of(log: Sequence[SealedBatch]) -> list[bytes]:
    return [envelope(sealed) for sealed in log]


@pytest.mark.parametrize("restarts", [0, 4])
@pytest.mark.parametrize(("abandoned_count", "continued_count"), [(1, 0), (6, 2), (2, 6), (5, 0), (4, 4)])
def test_abandoned_branch_is_left_when_later_one_appears(
    abandoned_count: int, continued_count: int, restarts: int
) -> None:
    fork, abandoned, continued = forked(abandoned_count, continued_count, restarts=restarts)
    one, other = blobs_of(abandoned.log), blobs_of(continued.log)
    for contents in ([one, other], [other, one], [one, other[fork:]], [one[:-1], shuffled(other, 5), one[-1:]]):
        target, reports = rebuild(*contents)
        assert state_digest(target.state) == state_digest(continued.state)
        assert reports[-1].position == continued.state.marks.position


def test_branch_without_first_batch_is_reported() -> None:
    fork, abandoned, continued = forked(6, 3)
    with pytest.raises(JournalDamaged, match="another branch") as damage:
        rebuild(blobs_of(abandoned.log), blobs_of(continued.log[fork + 1 :]))
    assert damage.value.position == fork + 1


def test_rest_of_abandoned_branch_is_ignored() -> None:
    fork, abandoned, continued = forked(6, 3, restarts=5)
    for rest in (abandoned.log[fork : fork + 2], abandoned.log[fork:]):
        target, _ = rebuild(blobs_of(continued.log), blobs_of(rest))
        assert state_digest(target.state) == state_digest(continued.state)


def test_rival_batch_of_same_term_wins_if_continued() -> None:
    never = make_core(3)
    never.execute(register_node("never-committed"))
    rival, position = never.log[-1], never.log[-1].batch.position
    for contents in ([[envelope(rival)], blobs_of(LOG)], [blobs_of(never.log), blobs_of(LOG)]):
        target, _ = rebuild(*contents)
        assert state_digest(target.state) == state_digest(CORE.state)
    with pytest.raises(JournalDamaged, match="two batches claim") as damage:
        rebuild(blobs_of(never.log), blobs_of(LOG[:position]))
    assert damage.value.position == position
    never.execute(register_node("and-on"))
    with pytest.raises(JournalDamaged, match="two batches claim") as damage:
        rebuild(blobs_of(never.log), blobs_of(LOG))
    assert damage.value.position == position


def test_snapshot_outweighs_conflicting_batch() -> None:
    _, abandoned, continued = forked(2, 2)
    pieces = seal_snapshot(describe(continued.state), KEY)
    target, _ = rebuild(pieces, blobs_of(abandoned.log[-1:]))
    assert state_digest(target.state) == state_digest(continued.state)


def test_twice_forked_log_follows_last_branch() -> None:
    first, second, third = make_core(3), make_core(3), make_core(3)
    first.execute(register_node("first"))
    for core in (second, third):
        core.execute(OpenTerm(writer="second", address=""))
        core.execute(register_node("second"))
    second.execute(register_node("given-up-too"))
    third.execute(OpenTerm(writer="third", address=""))
    target, _ = rebuild(blobs_of(first.log), blobs_of(second.log), blobs_of(third.log))
    assert state_digest(target.state) == state_digest(third.state)


async def test_journal_of_abandoned_branch_is_replaced() -> None:
    _, abandoned, continued = forked(5, 2)
    emptied: list[MemoryJournal] = []

    async def empty() -> MemoryJournal:
        emptied.append(MemoryJournal())
        return emptied[-1]

    layers = [MemoryLayer(FakeClock(), CountingRandom()) for _ in range(2)]
    for layer, core in zip(layers, (abandoned, continued), strict=True):
        for blob in blobs_of(core.log):
            await layer.put(blob)
    target = JournalTarget(MemoryJournal(), empty)
    chosen = await rebuild_from_layers(layers, (KEY.public,), target, lambda _: None)
    assert list(await target.journal.read(Position(0), 100)) == continued.log
    assert len(emptied) == 1
    again = JournalTarget(MemoryJournal(), empty)
    await rebuild_from_layers(layers, (KEY.public,), again, lambda _: None, chosen=chosen)
    assert list(await again.journal.read(Position(0), 100)) == continued.log
    assert len(emptied) == 1, "a journal was replaced although the branch was known"


async def test_journal_is_rebuilt_batch_by_batch() -> None:
    async def never() -> MemoryJournal:
        raise AssertionError("the journal was replaced")

    target = JournalTarget(MemoryJournal(), never)
    layer = MemoryLayer(FakeClock(), CountingRandom())
    for sealed in reversed(LOG):
        await layer.put(envelope(sealed))
    await rebuild_from_layers([layer], (KEY.public,), target, lambda _: None)
    assert list(await target.journal.read(Position(0), 100)) == LOG


async def test_rebuilt_journal_begins_after_snapshot() -> None:
    async def empty() -> MemoryJournal:
        return MemoryJournal()

    target = JournalTarget(MemoryJournal(), empty)
    layer = MemoryLayer(FakeClock(), CountingRandom())
    first = HALF.state.marks.position
    for blob in [
        *(envelope(sealed) for sealed in LOG[:4]),
        *seal_snapshot(describe(HALF.state), KEY),
        *(envelope(sealed) for sealed in LOG[first:]),
    ]:
        await layer.put(blob)
    await rebuild_from_layers([layer], (KEY.public,), target, lambda _: None)
    assert await target.journal.oldest() == first + 1
    assert list(await target.journal.read(first, 100)) == LOG[first:]


@pytest.fixture
async def journal() -> MemoryJournal:
    await append_all(made := MemoryJournal(), LOG)
    return made


async def test_rebuild_from_journal_up_to_position(journal: MemoryJournal) -> None:
    target = Target()
    await rebuild_from_journal(journal, target, lambda _: None)
    assert state_digest(target.state) == state_digest(CORE.state)
    target = Target()
    await rebuild_from_journal(journal, target, lambda _: None, until=HALF.state.marks.position)
    assert state_digest(target.state) == state_digest(HALF.state)


async def test_trimmed_journal_needs_snapshot(journal: MemoryJournal) -> None:
    await journal.trim(Position(15))
    with pytest.raises(JournalTrimmed):
        await rebuild_from_journal(journal, Target(), lambda _: None)
    target = Target()
    await rebuild_from_journal(journal, target, lambda _: None, base=describe(HALF.state))
    assert state_digest(target.state) == state_digest(CORE.state)
