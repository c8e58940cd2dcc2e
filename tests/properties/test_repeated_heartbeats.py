"""A coordinator that skips repeated heartbeats gives the same answers as one that parses each of them."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.api_client import ApiClient, running_coordinator
from weft.api.engine_nodes import PoolBody
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.ledger.core.silent_nodes import NODE_LOST_MS
from weft.model.node import Node

INCARNATIONS = st.sampled_from([1, 2])
POOLS = st.sampled_from([["p", "q"], ["p"], []])
POOL: dict[str, Any] = {"pool_id": "p", "ready": True, "slots_free": 1, "slots_total": 2, "url": "http://10.0.0.1:8081"}
BOTH = [POOL, {**POOL, "pool_id": "q"}]
REPORTS = st.sampled_from([[POOL], [{**POOL, "ready": False}], BOTH, []])
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("register"), POOLS),
        st.tuples(st.just("pool heartbeat"), REPORTS),
        st.tuples(st.just("pool heartbeat"), REPORTS),
        st.tuples(st.just("node heartbeat"), REPORTS, INCARNATIONS),
        st.tuples(st.just("repeat")),
        st.tuples(st.just("repeat")),
        st.tuples(st.just("place")),
        st.tuples(st.just("lose")),
        st.tuples(st.just("drain")),
        st.tuples(st.just("leave")),
    ),
    max_size=20,
)


END = [
    *[("place",), ("repeat",), ("place",)],
    *[("lose",), ("repeat",), ("repeat",)],
    *[("register", ["p"]), ("node heartbeat", BOTH, 3), ("repeat",), ("pool heartbeat", BOTH)],
]
"""The last steps of every run: settle slots, return with a repeated report, and report an unregistered pool."""


class AlwaysParses(NodeObservations):
    """Parses each heartbeat, also a repeated one."""

    def knows(self, node: Node, pools: Sequence[PoolBody]) -> bool:
        return False


async def run_steps(steps: list[Any]) -> list[Any]:
    """Run the steps, and return what clients see after each, with the log lines about it. Errors are included."""
    seen: list[Any] = []
    async with running_coordinator(home=False) as client:
        last: Any = ("pool heartbeat", [POOL])
        for step in [("register", ["p"]), last, *steps, *END]:
            current = last if step[0] == "repeat" else step
            seen.append(await run_step(client, current))
            seen += [(await client("GET", path)).json() for path in ("/v2/nodes", "/engines")]
            last = current if current[0].endswith("heartbeat") else last
        seen += [line for line in client.log.getvalue().splitlines() if "adapter" in line or "left out" in line]
    return seen


async def run_step(client: ApiClient, step: Any) -> Any:
    match step:
        case ("register", pools):
            body = {"node_id": "a", "machine_id": "m", "address": "a:1", "pools": pools}
            answer = await client("POST", "/v2/nodes/register", body)
        case ("pool heartbeat", pools):
            answer = await client("POST", "/v2/nodes/a/heartbeat", {"pools": pools})
        case ("node heartbeat", pools, incarnation):
            body = {
                "incarnation": f"{incarnation:016x}",
                "generation": 0,
                "wait_ms": 0,
                "observations": {"pools": pools},
            }
            answer = await client("POST", "/nodes/a/beat", body)
        case ("place",):
            answer = await client("POST", "/v2/placements", {})
        case ("lose",):
            client.clock.advance(NODE_LOST_MS + 1)
            await client.coordinator.sweep.run()
            return None
        case ("drain",):
            answer = await client("POST", "/nodes/a/drain")
        case ("leave",):
            answer = await client("DELETE", "/v2/nodes/a")
    return answer.status_code, answer.text


@settings(max_examples=30, deadline=None)
@given(STEPS)
def test_repeated_heartbeat_has_same_effect_as_parsed_one(steps: list[Any]) -> None:
    known = asyncio.run(run_steps(steps))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("weft.coordinator.app.NodeObservations", AlwaysParses)
        assert known == asyncio.run(run_steps(steps))
