"""Heartbeats and replies that carry only changes give what complete ones would."""

import asyncio
import random

import pytest

from tests.api_client import FakeLender
from weft.ledger.core.holdings import target_extents
from weft.model.stripes import STRIPE_BYTES


class MarkingLender(FakeLender):
    """Sends the mark of the last reply, and the extents that have changed since."""

    def __init__(self, client, node_id):
        super().__init__(client, node_id, lend_stripes=1024)
        self.mark, self.answered = None, {}

    @property
    def keys(self):
        return {(extent["region_id"], extent["index"]) for extent in self.extents}

    def changes(self):
        body = self.heartbeat_body()
        states = {(one["region_id"], one["index"]): one for one in body["observations"]["extents"]}
        if self.mark is not None:
            body["observations"] |= {
                "since": self.mark,
                "extents": [one for key, one in states.items() if self.answered.get(key) != one],
                "released": list(self.answered.keys() - states.keys()),
            }
        return body, states

    async def post(self, body):
        return await self.client.ok("POST", f"/nodes/{self.node_id}/beat", body)

    async def send_heartbeat(self, wait_ms=0):
        body, states = self.changes()
        reply = await self.post(body)
        if reply["lacks_extents"]:
            self.mark = None
            return await self.send_heartbeat()
        kept = [] if reply["regions"] is None else [e for e in self.extents if e["region_id"] not in reply["regions"]]
        self.extents, self.generation = kept + reply["extents"], reply["generation"]
        self.mark, self.answered = reply["mark"], states
        return reply


@pytest.fixture
async def lenders(client):
    await client.create_cluster()
    both = MarkingLender(client, "a"), MarkingLender(client, "b")
    for lender in both:
        await lender.join()
    return both


async def plan(client, name, replicas=2):
    return await client.ok("POST", "/regions", {"name": name, "size_bytes": 2 * STRIPE_BYTES, "replicas": replicas})


async def test_new_region_is_all_that_a_heartbeat_and_its_reply_carry(client, lenders):
    for number in range(20):
        await plan(client, f"r{number}")
    for lender in lenders * 3:
        await lender.send_heartbeat()
    assert (await lenders[0].send_heartbeat())["regions"] == []
    new = await plan(client, "new")
    reply = await lenders[0].send_heartbeat()
    assert reply["regions"] == [new["region_id"]]
    assert len(reply["extents"]) == len(lenders[0].changes()[0]["observations"]["extents"]) == 2


async def test_partner_that_stops_lending_leaves_all_extents_alone(client, lenders):
    await plan(client, "r")
    for lender in lenders * 3:
        await lender.send_heartbeat()
    assert [extent.get("is_alone", True) for extent in lenders[0].extents] == [False, False]
    lenders[1].lend_stripes = 0
    # The reply to a leaving node waits for a heartbeat of its partner.
    leaving = asyncio.ensure_future(lenders[1].send_heartbeat())
    await client.settle()
    await lenders[0].send_heartbeat()
    await leaving
    assert [extent.get("is_alone", True) for extent in lenders[0].extents] == [True, True]


async def test_mark_of_another_term_is_refused_and_changes_nothing(client, lenders):
    await plan(client, "r")
    await lenders[0].report_extents()
    before = client.coordinator._beats.reports["a"]
    lenders[0].mark["term"] += 1
    assert (await lenders[0].post(lenders[0].changes()[0]))["lacks_extents"]
    assert client.coordinator._beats.reports["a"] is before


@pytest.mark.parametrize("seed", range(4))
async def test_both_sides_agree_although_replies_are_lost_and_heartbeats_arrive_late(client, lenders, seed):
    rng, names, late = random.Random(seed), [], []
    for step in range(150):
        lender, action = rng.choice(lenders), rng.choice(["plan", "delete", "hold back", "deliver", "beat", "beat"])
        if action == "plan":
            names.append((await plan(client, f"r{step}", rng.choice([1, 2])))["name"])
        elif action == "delete" and names:
            await client.ok("DELETE", f"/regions/{names.pop(rng.randrange(len(names)))}")
        elif action == "hold back":
            late.append((lender, lender.changes()[0]))
        elif action == "deliver" and late:
            sender, body = late.pop(rng.randrange(len(late)))
            await sender.post(body)
        else:
            reported = lender.keys
            await lender.send_heartbeat()
            assert client.coordinator._beats.reports[lender.node_id].ready == reported
            wanted = target_extents(client.coordinator.writer.state, lender.node_id)
            assert lender.keys == {(held.region.region_id, held.extent.index) for held in wanted}
