"""Random resizes and repairs, among copies and failures, keep the accounts of all lenders right."""

import random
from collections import Counter
from contextlib import suppress

import pytest

from harness.core import core_with_lenders, replay
from weft.coordinator.health.regions import Sight, judge_region
from weft.ledger.core.holdings import holds, target_extents
from weft.ledger.core.memory_use import sum_uses
from weft.ledger.core.region import existing_region
from weft.ledger.core.snapshot import describe, restore
from weft.ledger.core.state import state_digest
from weft.model import commands
from weft.model.array import ArrayDescription
from weft.model.array_rows import NO_HISTORY, common, joined, rows_in, without
from weft.model.attachment import Closing, Mode
from weft.model.errors import WeftError
from weft.model.events import RowsRewritten
from weft.model.region import RegionState, Replica
from weft.model.stripes import STRIPE_BYTES

ROW_BYTES = {"empty": 0, "thin": 1_000, "wide": 300_000, "huge": STRIPE_BYTES + 1}


def random_command(rng, state):
    name, node = rng.choice(list(ROW_BYTES)), rng.choice(sorted(state.nodes.values(), key=lambda one: one.node_id))
    row_bytes, node_id = ROW_BYTES[name], node.node_id
    if (region_id := state.region_ids.get(name)) is None:
        array = ArrayDescription(label="uint8", shape=(rng.randrange(4), row_bytes), descr="'|u1'")
        size_bytes = len(array.header()) + array.rows * row_bytes
        return commands.PlanRegion(name=name, size_bytes=size_bytes, array=array, replicas=rng.choice([1, 2, None]))
    region = state.regions.get(region_id)
    if region.state is RegionState.PLANNED and rng.random() < 0.9:
        return commands.ConfirmRegion(region_id=region_id)
    if region.state is RegionState.FAILED:
        return commands.DeleteRegion(name=name)
    if region.state is RegionState.DELETING and rng.random() < 0.5:
        return commands.FinishRegion(region_id=region_id, released=tuple(state.nodes.keys()))
    if region.attachment_ids and rng.random() < 0.3:
        return commands.CloseAttachment(region=name, attachment_id=region.attachment_ids[0], reason=Closing.DETACHED)
    key, rows = {"name": name, "region_id": region_id}, region.array.rows
    cut_count = (region.rows or NO_HISTORY).cut_count
    index = rng.choice(region.layout.extents()).index
    held = {"region_id": region_id, "index": index, "node_id": node_id}
    if region.copies and rng.random() < 0.7:
        copy = rng.choice(region.copies)
        held |= {"index": copy.index, "node_id": copy.replica.node_id}
    more_bytes = rng.choice([5_000, 400_000, 3 * STRIPE_BYTES])
    layout = {"region_id": region_id, "layout_generation": region.layout.generation}
    replica = Replica(node_id=node_id, incarnation=node.incarnation or 1)
    loss = {"node_id": node_id, "incarnation": replica.incarnation, "indices": (index,), "error": "failed"}
    weights = [
        (8, commands.ResizeArray(**key, row_bytes=row_bytes, rows=more_bytes // (row_bytes or 1) + 1, appends=True)),
        (2, commands.ResizeArray(**key, row_bytes=row_bytes, rows=rng.randint(0, rows))),
        (6, commands.ReserveRows(**key, size_bytes=region.reserved_bytes + more_bytes)),
        (6, commands.SettleExtents(**layout)),
        (1, commands.SettleExtents(**layout, error="late")),
        (4, commands.ClearRows(**key, cut_count=cut_count)),
        (3, commands.RepairArray(**key, row_bytes=row_bytes)),
        (3, commands.RewriteRows(**key, cut_count=cut_count, rows=((rng.randint(0, rows), rng.randint(0, rows + 1)),))),
        (4, commands.PlanExtentCopy(region_id=region_id, index=index, replica=replica)),
        (3, commands.BeginExtentCopy(**held)),
        (2, commands.FinishExtentCopy(**held)),
        (2, commands.DropReplica(**held, reason="moved")),
        (1, commands.LoseExtents(region_id=region_id, **loss)),
        (1, commands.AdmitBeat(node_id=node_id, incarnation=replica.incarnation + 1)),
        (0.3, commands.GiveUpNode(node_id=node_id, incarnation=node.incarnation)),
        (0.3, commands.OpenAttachment(region=name, mode=rng.choice(list(Mode)), holder="me")),
        (0.3, commands.SealRegion(name=name)),
        (2, commands.UnsealRegion(name=name)),
        (0.5, commands.DeleteRegion(name=name, force=True)),
    ]
    return rng.choices([command for _, command in weights], [weight for weight, _ in weights])[0]


def check_accounts(state):
    expected = Counter()
    for region in state.regions.values():
        extents = region.layout.extents()
        assert [extent.index for extent in extents] == list(range(len(extents)))
        assert region.size_bytes <= region.reserved_bytes == sum(extent.size_bytes for extent in extents)
        absent = [*region.lost_extents, *region.pending_extents]
        assert len(set(absent)) == len(absent)
        assert set(absent) <= set(range(len(extents))) - {copy.index for copy in region.copies}
        for extent in extents:
            if extent.index in region.lost_extents:
                continue
            for replica in (*extent.replicas, *(copy.replica for copy in region.copies if copy.index == extent.index)):
                assert state.nodes.get(replica.node_id).incarnation == replica.incarnation
                assert holds(state, replica.node_id, region.region_id)
                expected[replica.node_id] += extent.size_bytes
    assert dict(state.memory_uses.items()) == sum_uses(state.regions.values())
    for node_id, node in state.nodes.items():
        assert node.reserved_bytes == expected[node_id]
        assert all(state.regions.get(one).held_by(node_id) for one in state.holdings.get(node_id) or ())


def lost_rows(region):
    header_bytes, rows = len(region.array.header()), region.array.rows
    gone = rows_in(region.layout.bands, region.lost_extents, header_bytes, ROW_BYTES[region.name], rows)
    return joined((*gone, *(region.rows or NO_HISTORY).lost))


def check_lost_rows_stay_lost(before, state, events):
    rewritten = joined(rows for event in events if isinstance(event, RowsRewritten) for rows in event.rows)
    for region in state.regions.values():
        if (earlier := before.get(region.region_id)) is not None and earlier is not region:
            still_lost = without(common(lost_rows(earlier), ((0, region.array.rows),)), rewritten)
            assert not without(still_lost, lost_rows(region))
            assert not (still_lost and region.state is RegionState.READY)


def targets(state):
    """For each node, its generation and what it must reserve."""
    return {
        node_id: (
            node.generation,
            [
                (held.region.region_id, held.extent.index, held.extent.size_bytes, held.extent.placed)
                for held in target_extents(state, node_id)
            ],
        )
        for node_id, node in state.nodes.items()
    }


@pytest.mark.parametrize("seed", range(8))
def test_random_commands_keep_accounts_and_lost_rows(seed):
    rng, core = random.Random(seed), core_with_lenders(60, 40, 25, 8)
    state = core.state
    for _ in range(700):
        regions, wanted, events = dict(state.regions.items()), targets(state), ()
        with suppress(WeftError):
            events = core.execute(random_command(rng, state))
        if not events:
            continue
        check_accounts(state)
        check_lost_rows_stay_lost(regions, state, events)
        for node_id, (generation, extents) in targets(state).items():
            assert extents == wanted[node_id][1] or generation > wanted[node_id][0], events
    assert state_digest(replay(core.log)) == state_digest(state)
    assert state_digest(restore(describe(state))) == state_digest(state)


def test_lost_spare_memory_does_not_make_an_array_unreachable():
    core, array = core_with_lenders(8, 8), ArrayDescription(label="uint8", shape=(STRIPE_BYTES // 2,), descr="'|u1'")
    core.execute(commands.PlanRegion(name="x", size_bytes=len(array.header()) + array.rows, array=array, replicas=1))
    region_id = existing_region(core.state, "x").region_id
    core.execute(commands.ConfirmRegion(region_id=region_id))
    core.execute(commands.ReserveRows(name="x", region_id=region_id, size_bytes=STRIPE_BYTES + 1))
    layout = existing_region(core.state, "x").layout
    core.execute(commands.SettleExtents(region_id=region_id, layout_generation=layout.generation, error="silent"))
    region = existing_region(core.state, "x")
    for extent, expected in zip(layout.extents(), ("unreachable", "healthy"), strict=True):
        assert judge_region(region, Sight(frozenset([extent.primary.node_id]), frozenset())).condition == expected
