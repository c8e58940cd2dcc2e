"""An idle writer is healthy only if its journal would accept a write."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import nats
import pytest

from harness.journal_servers import NatsCluster, NatsServer, PostgresServer
from tests.api_client import ApiClient, node_body, running_coordinator
from tests.journal.test_authentication import next_batch
from tests.journal.test_postgres import execute
from weft.coordinator.limits import Limits
from weft.ledger.journal import Journal, SqliteJournal, open_shared_journal
from weft.model.batch import seal
from weft.model.ids import Position
from weft.model.journal_address import JournalLocation
from weft.runtime.closing import closing

REFUSED = "writes fail because the journal does not accept them"


@pytest.fixture(autouse=True)
def wait_for_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.coordinator.handlers.ledger._HEALTH_WAIT_S", 60)


@asynccontextmanager
async def idle_writer(journal: Journal, **settings: Any) -> AsyncIterator[ApiClient]:
    limits = Limits(sweep_ms=3_600_000, term_lease_ms=3_600_000)
    async with running_coordinator(journal, limits, **settings) as client:
        await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(1)]})
        assert await trouble_of(client) is None
        yield client


async def trouble_of(client: ApiClient) -> str | None:
    await client.advance_time(1_000)
    health, shown = await client.ok("GET", "/health"), (await client.ok("GET", "/overview"))["cluster"]
    assert (health["status"] == "healthy") == shown["is_writable"] == ("trouble" not in health)
    return health.get("trouble")


async def check_outage(
    location: JournalLocation, refuse: Callable[[], Awaitable[Any]], allow: Callable[[], Awaitable[Any]]
) -> None:
    journal = await open_shared_journal(location)
    async with idle_writer(journal, shared=journal) as client:
        log = await journal.read(Position(0), 100)
        await refuse()
        assert await trouble_of(client) == REFUSED
        await allow()
        assert await trouble_of(client) is None
        assert await journal.read(Position(0), 100) == log
        await client.ok("POST", "/nodes", node_body(2))


async def test_postgres_table_that_refuses_rows(postgres_server: PostgresServer) -> None:
    await check_outage(
        postgres_server.location("probed"),
        lambda: execute(postgres_server, "ALTER TABLE probed.batches ADD CONSTRAINT closed CHECK (false) NOT VALID"),
        lambda: execute(postgres_server, "ALTER TABLE probed.batches DROP CONSTRAINT closed"),
    )


@pytest.mark.parametrize(("limit", "used"), [("max_bytes", "bytes"), ("max_msgs", "messages")])
async def test_full_nats_stream(nats_server: NatsServer, limit: str, used: str) -> None:
    async with closing(await nats.connect(nats_server.url)) as administrator:

        async def set_limit(*, is_full: bool) -> None:
            stream = await administrator.jetstream().stream_info(used.upper())
            value = getattr(stream.state, used) if is_full else -1
            await administrator.jetstream().update_stream(replace(stream.config, **{limit: value}))

        await check_outage(
            nats_server.location(used), lambda: set_limit(is_full=True), lambda: set_limit(is_full=False)
        )


async def test_nats_cluster_without_a_majority(tmp_path: Path) -> None:
    with NatsCluster(tmp_path) as cluster:
        journal = await open_shared_journal(cluster.location("majority"))
        async with idle_writer(journal, shared=journal) as client, asyncio.timeout(60):
            for server in cluster.servers[1:]:
                server.kill()
            # A stream's leader takes some seconds to step down.
            while await trouble_of(client) != REFUSED:  # noqa: ASYNC110 — the server has no event for it.
                await asyncio.sleep(0.1)


async def test_log_that_was_rolled_back_under_its_writer(postgres_server: PostgresServer) -> None:
    journal = await open_shared_journal(postgres_server.location("rolled"))
    async with idle_writer(journal, shared=journal) as client:
        await execute(
            postgres_server,
            "DELETE FROM rolled.batches WHERE position > 1",
            "UPDATE rolled.tail SET position = 1, digest = (SELECT digest FROM rolled.batches)",
        )
        assert await trouble_of(client) == REFUSED


async def test_log_that_was_continued_without_the_secret(tmp_path: Path) -> None:
    async with idle_writer(journal := SqliteJournal(tmp_path)) as client:
        await journal.append(seal(await next_batch(journal)), await journal.tail())
        assert await trouble_of(client) == REFUSED
        assert "was not written with this cluster's secret" in client.log.getvalue()
