"""Compares the node registry with a simple model, over random sequences of calls and time steps."""

import asyncio
import io
from typing import Any

import httpx
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from harness.fakes import SECRET, CountingRandom, FakeClock
from weft.coordinator.limits import Limits
from weft.ledger.core.replay import follow
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal import MemoryJournal
from weft.runtime.telemetry import Log
from weft.testing.coordinators import make_coordinator

NAMES = st.sampled_from(["a", "b", "c", "d"])
POOLS = st.lists(st.sampled_from(["p", "q"]), unique=True)
TIMEOUT_MS = 30_000
PURGE_MS = 300_000


class ModelNode:
    """The model's record of a node."""

    def __init__(self, pools: list[str], now_ms: int) -> None:
        self.pools = pools
        self.last_heartbeat_ms = self.registered_ms = now_ms
        self.has_heartbeat = self.drained = self.lost = False


class Registry(RuleBasedStateMachine):
    """Sends calls to the real application, one at a time."""

    @initialize()
    def begin(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.clock = FakeClock()
        self.journal = MemoryJournal()
        self.model: dict[str, ModelNode] = {}
        self.coordinator = make_coordinator(
            self.journal,
            self.clock,
            CountingRandom(),
            Log(io.StringIO(), self.clock.now_ms),
            secret=SECRET,
            name="test",
            home=False,
            limits=Limits(sweep_ms=3_600_000, node_lost_ms=TIMEOUT_MS, node_purge_ms=PURGE_MS),
        )
        self.loop.run_until_complete(self.coordinator.start())
        self.clock.on_advance.append(self.coordinator.stall_detector.note)
        transport = httpx.ASGITransport(app=self.coordinator.app)
        self.http = httpx.AsyncClient(transport=transport, base_url="http://coordinator")

    def request(self, method: str, path: str, body: Any = None) -> httpx.Response:
        return self.loop.run_until_complete(self.http.request(method, path, json=body))

    @rule(name=NAMES, pools=POOLS)
    def register(self, name: str, pools: list[str]) -> None:
        body = {"node_id": name, "machine_id": "m", "address": "http://a:1", "pools": pools}
        assert self.request("POST", "/v2/nodes/register", body).status_code == 200
        now_ms = self.clock.monotonic_ms()
        known = self.model.setdefault(name, ModelNode(pools, now_ms))
        if known.lost or known.drained:
            # In the state table, both lead to online, also for a node that never sent a heartbeat.
            known.has_heartbeat = True
        known.pools, known.last_heartbeat_ms = pools, now_ms
        known.drained = known.lost = False

    @rule(name=NAMES)
    def heartbeat(self, name: str) -> None:
        answer = self.request("POST", f"/v2/nodes/{name}/heartbeat", {"pools": []})
        known = self.model.get(name)
        assert answer.status_code == (200 if known is not None else 404)
        if known is not None:
            known.last_heartbeat_ms, known.has_heartbeat, known.lost = self.clock.monotonic_ms(), True, False

    @rule(name=NAMES)
    def heartbeat_with_unregistered_pool(self, name: str) -> None:
        body = {"pools": [{"pool_id": "z", "ready": True}]}
        known = self.model.get(name)
        assert self.request("POST", f"/v2/nodes/{name}/heartbeat", body).status_code == (400 if known else 404)

    @rule(name=NAMES)
    def deregister(self, name: str) -> None:
        answer = self.request("DELETE", f"/v2/nodes/{name}")
        assert answer.status_code == (204 if self.model.pop(name, None) is not None else 404)

    @rule(name=NAMES, action=st.sampled_from(["drain", "resume"]))
    def drain_or_resume(self, name: str, action: str) -> None:
        known = self.model.get(name)
        answer = self.request("POST", f"/nodes/{name}/{action}")
        assert answer.status_code == (200 if known is not None else 404)
        if known is not None:
            # Draining implies that the node was offered work, so resuming makes it online, also without a heartbeat.
            if action == "resume" and known.drained:
                known.has_heartbeat = True
            known.drained = action == "drain"

    @rule(ms=st.sampled_from([1, 9_000, 20_000, 30_001, 400_000]))
    def pass_time(self, ms: int) -> None:
        self.clock.advance(ms)

    @rule(ms=st.sampled_from([-3_600_000, 3_600_000]))
    def step_wall_clock(self, ms: int) -> None:
        self.clock.wall_offset_ms += ms

    @rule()
    def sweep(self) -> None:
        lost = self.lost()
        self.loop.run_until_complete(self.coordinator.sweep.run())
        for name in lost:
            self.model[name].lost = True
        now_ms = self.clock.monotonic_ms()
        for name, known in list(self.model.items()):
            if known.lost and name not in lost and now_ms - known.last_heartbeat_ms > TIMEOUT_MS + PURGE_MS:
                del self.model[name]

    def lost(self) -> set[str]:
        """Return the nodes that are past their timeout but not yet marked offline, as delayed by mass silence."""
        ages = {name: self.clock.monotonic_ms() - known.last_heartbeat_ms for name, known in self.model.items()}
        late = {name for name, known in self.model.items() if not known.lost and ages[name] > TIMEOUT_MS}
        watched = sum(not known.lost for known in self.model.values())
        is_delayed = len(late) >= 3 and len(late) * 2 > watched
        return {name for name in late if not is_delayed or ages[name] > 2 * TIMEOUT_MS}

    def expected(self, name: str, lost: set[str]) -> str:
        known = self.model[name]
        if known.lost or name in lost:
            return "Offline"
        if known.drained:
            return "Draining"
        return "Online" if known.has_heartbeat else "Registering"

    @invariant()
    def list_matches_model(self) -> None:
        if not hasattr(self, "http"):
            return
        nodes = self.request("GET", "/v2/nodes").json()["nodes"]
        lost = self.lost()
        shown = {node["node_id"]: (node["status"], node["pools"]) for node in nodes}
        assert shown == {name: (self.expected(name, lost), known.pools) for name, known in self.model.items()}
        assert list(shown) == sorted(shown)

    def teardown(self) -> None:
        if not hasattr(self, "http"):
            return
        self.loop.run_until_complete(self.http.aclose())
        current, log = self.coordinator.writer.state, self.loop.run_until_complete(self.journal.read(0, 10_000))  # type: ignore[arg-type]
        replayed = State()
        for sealed in log:
            replayed.merge(follow(replayed, sealed))
        assert state_digest(replayed) == state_digest(current)
        self.loop.run_until_complete(self.coordinator.stop())
        self.loop.close()


Registry.TestCase.settings = settings(max_examples=40, stateful_step_count=30, deadline=None)
TestRegistry = Registry.TestCase
