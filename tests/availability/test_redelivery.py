"""Batches that layers deliver twice or out of order must not bring back removed nodes.

In an earlier implementation they did.
"""

import random
from pathlib import Path

import pytest

from harness.core import CoreHarness, register_node, replay
from tests.availability.stages import PUBLISHER, STAGES, open_stage
from weft.ledger.availability.log_assembly import Target, rebuild_from_layers
from weft.ledger.core.replay import follow
from weft.ledger.core.state import state_digest
from weft.ledger.journal.envelope import Kind, wrap
from weft.model.batch import SealedBatch
from weft.model.commands import RemoveNode
from weft.model.errors import JournalDamaged
from weft.model.ids import NodeId


def core_with_removed_node() -> CoreHarness:
    core = CoreHarness.with_cluster()
    for number in range(6):
        core.execute(register_node(f"n{number}"))
    core.execute(RemoveNode(node_id=NodeId("n2")))
    core.execute(register_node("last"))
    return core


CORE = core_with_removed_node()


def envelope(sealed: SealedBatch) -> bytes:
    return wrap(PUBLISHER, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body)


@pytest.mark.parametrize("position", range(1, len(CORE.log) + 1))
def test_redelivered_batch_changes_nothing(position: int) -> None:
    state = replay(CORE.log)
    before = state_digest(state)
    with pytest.raises(JournalDamaged):
        follow(state, CORE.log[position - 1])
    assert state_digest(state) == before
    assert "n2" not in [one.node_id for one in state.nodes.values()]


@pytest.mark.parametrize("name", STAGES)
async def test_rebuild_from_unordered_duplicates(name: str, tmp_path: Path) -> None:
    async with open_stage(name, tmp_path) as stage:
        blobs = [envelope(sealed) for sealed in CORE.log]
        mixed = [*blobs, *blobs[:4]]
        random.Random(name).shuffle(mixed)
        for blob in mixed:
            await stage.layer.put(blob)
        target = Target()
        await rebuild_from_layers([stage.layer], (PUBLISHER.public,), target, lambda _: None)
        assert state_digest(target.state) == state_digest(CORE.state)
        assert "n2" not in [one.node_id for one in target.state.nodes.values()]
