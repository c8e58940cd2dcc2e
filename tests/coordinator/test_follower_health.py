"""A coordinator that follows reports its role, its leader and its log position, and is not taken for a failed one."""

import asyncio
from typing import Any

from harness.fakes import CountingRandom
from tests.api_client import FakeLender, node_body, running_coordinator
from tests.coordinator.test_watch import watching
from weft.coordinator.limits import Limits
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.journal import MemoryJournal
from weft.model.availability import Role
from weft.model.errors import JournalFailed

LEASE_MS = 3_600_000


class SharedJournal(MemoryJournal):
    """A journal that two coordinators share, that a test can make unreachable, and that outlives both."""

    is_down = hides_note = False

    def __init__(self) -> None:
        super().__init__()
        self.pulsed = asyncio.Event()

    async def close(self) -> None: ...

    async def last_note(self) -> bytes:
        if self.hides_note:
            raise JournalFailed("the note is out of reach")
        return await super().last_note()

    async def wait(self, after: Any, ms_max: int) -> None:
        await asyncio.sleep(0.005)
        self._check()

    async def pulse(self, sign: bytes) -> None:
        self._check()
        await super().pulse(sign)
        self.pulsed.set()

    def _check(self) -> None:
        if self.is_down:
            raise JournalFailed("out of reach")


def start_coordinator(journal: SharedJournal, name: str, **settings: Any) -> Any:
    limits = Limits(sweep_ms=3_600_000, term_lease_ms=LEASE_MS)
    return running_coordinator(journal, limits, shared=journal, address=f"http://{name}", **settings)


async def test_follower_reports_leader_and_position() -> None:
    journal = SharedJournal()
    async with start_coordinator(journal, "one") as writer, start_coordinator(journal, "other") as follower:
        await writer.ok("POST", "/cluster", {"name": "c"})
        health = await writer.ok("GET", "/health")
        assert (health["status"], health["role"], health["writer"]) == ("healthy", "writer", "http://one")
        health = await follower.ok("GET", f"/health?at_least={health['position']}")
        assert (health["status"], health["role"], health["writer"]) == (
            "healthy (following)",
            "follower",
            "http://one",
        )
        assert (health["position"], health["cluster_active"]) == (await journal.tail(), True)
        assert (await follower("GET", "/ready")).status_code == 503, "a follower takes no commands"


async def test_follower_is_degraded_after_silent_lease() -> None:
    journal = SharedJournal()
    async with start_coordinator(journal, "one") as writer, start_coordinator(journal, "other") as follower:
        await writer.ok("POST", "/cluster", {"name": "c"})
        assert (await follower.ok("GET", "/health"))["status"] == "healthy (following)"
        journal.is_down = True
        follower.clock.advance(LEASE_MS + 1)
        health = await follower.ok("GET", "/health")
        assert (health["status"], health["role"]) == ("degraded (following)", "follower")


async def test_writer_without_lease_is_not_ready_and_places_no_jobs() -> None:
    journal = SharedJournal()
    async with start_coordinator(journal, "one") as writer:
        await writer.ok("POST", "/cluster", {"name": "c"})
        lender = FakeLender(writer, "a")
        await lender.join()
        await writer.ok("GET", "/ready")
        journal.is_down = True
        writer.clock.advance(LEASE_MS)
        for method, path, body in (("GET", "/ready", None), ("POST", "/v2/placements", {"model": "m"})):
            answer = await writer(method, path, body)
            assert answer.status_code == 503
            assert "cannot renew its lease" in answer.text
        await lender.send_heartbeat()
        journal.is_down = False
        journal.pulsed.clear()
        await journal.pulsed.wait()
        await writer.ok("GET", "/ready")
        assert "cannot renew its lease" not in (await writer("POST", "/v2/placements", {"model": "m"})).text


async def test_follower_explains_why_it_cannot_lead() -> None:
    journal = SharedJournal()
    async with start_coordinator(journal, "one") as writer:
        await writer.ok("POST", "/cluster", {"name": "c"})
    journal.hides_note = True
    async with start_coordinator(journal, "other") as follower:
        for method, path, body in (("GET", "/ready", None), ("POST", "/nodes", node_body(1))):
            answer = await follower(method, path, body)
            assert answer.status_code == 503
            assert "cannot rule out that half of the log is missing: the note is out of reach" in answer.text
        assert (await follower.ok("GET", "/health"))["role"] == "follower"
        assert (await follower.ok("GET", "/cluster"))["name"] == "c"
        journal.hides_note = False
        await follower.coordinator._became_leader.wait()
        assert (await follower("GET", "/ready")).status_code == 200


async def test_follower_reports_no_layer_status() -> None:
    journal = SharedJournal()
    async with start_coordinator(journal, "one") as writer:
        layers = {Role.PRIMARY: MemoryLayer(writer.clock, CountingRandom())}
        async with start_coordinator(journal, "other", layers=layers) as follower:
            health = await follower.ok("GET", "/health")
            assert health["status"] == "healthy (following)"
            assert (health["da_available"], health["da_health"], health["da_state"]) == (False, None, None)
            info = await follower.ok("GET", "/system/info")
            assert (info["da_status"], info["da_state"]) == ("NotWatched", None)


async def test_stopping_coordinator_reports_unavailable() -> None:
    async with start_coordinator(SharedJournal(), "one") as writer:
        writer.coordinator.writer.close()
        health = await writer.ok("GET", "/health")
        assert (health["status"], health["role"]) == ("unavailable", "stopping")


async def test_follower_that_is_cut_off_closes_its_event_streams() -> None:
    journal = SharedJournal()
    async with start_coordinator(journal, "one"), start_coordinator(journal, "other") as follower:
        async with watching(follower) as watcher:
            assert (watcher.status, watcher.ended) == (200, False)
            journal.is_down = True
            await follower.advance_time(LEASE_MS + 1)
            await follower.settle()
            assert watcher.ended
        assert (await follower("GET", "/events")).status_code == 503
