"""With WEFT_ACK=committed, writes do not wait for a layer, so batches pile up while it is slow."""

import asyncio

import msgspec

from tests.availability.lab import POLICY, Lab
from weft.model.availability import Acknowledgement, Role

BLOCK_S = 1.0


async def test_backlog_is_shipped_many_batches_to_a_block(lab: Lab) -> None:
    await lab.serve(policy=msgspec.structs.replace(POLICY, acknowledgement=Acknowledgement.COMMITTED))
    await lab.create_cluster()
    put = lab.primary.put

    async def put_in_next_block(blob: bytes) -> object:
        await asyncio.sleep(BLOCK_S)
        return await put(blob)

    lab.primary.put, lab.primary.puts_at_once = put_in_next_block, 16
    await lab.register_each(range(60))
    assert lab.availability.state.now.unshipped > 50
    await asyncio.sleep(20 * BLOCK_S)
    assert lab.availability.state.now.unshipped == 0
    assert sorted(lab.positions(Role.PRIMARY)) == list(range(1, lab.coordinator.writer.state.marks.position + 1))
