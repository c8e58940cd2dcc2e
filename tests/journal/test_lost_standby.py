"""A batch counts as stored only when PostgreSQL's synchronous standby has it, also if the wait for that is cut short.

PostgreSQL commits locally before it waits, so the batch becomes visible when the waiting session ends.
"""

import asyncio
from collections.abc import AsyncIterator

import asyncpg
import pytest

from harness.journal_servers import PostgresServer
from tests.journal.test_postgres import LOG, append_all, execute
from weft.ledger.journal.postgres import PostgresJournal
from weft.model.errors import JournalFailed
from weft.model.ids import Position
from weft.runtime.closing import closing

DEADLINE_S = 30


async def require_standby(server: PostgresServer, name: str) -> None:
    """Make commits wait for a standby that never connects, or with an empty name, for none."""
    await execute(server, f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
    # After a reload, the setting takes effect at an unknown time.
    server.stop()
    server.start()


async def end_wait(server: PostgresServer, function: str) -> None:
    """Call a function on the next session that waits for the standby."""
    question = f"SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    async with closing(await asyncpg.connect(server.url)) as administrator, asyncio.timeout(DEADLINE_S):
        while not await administrator.fetch(question):  # noqa: ASYNC110 — the server has no event for it.
            await asyncio.sleep(0.01)


@pytest.fixture
async def waiting() -> AsyncIterator[tuple[PostgresServer, PostgresJournal]]:
    with PostgresServer() as server:
        async with closing(await PostgresJournal.open(server.location("replicated"))) as journal:
            await append_all(journal, last=2)
            await require_standby(server, "absent")
            yield server, journal


async def test_cancelled_wait_is_recognized_in_any_language(
    waiting: tuple[PostgresServer, PostgresJournal], monkeypatch: pytest.MonkeyPatch
) -> None:
    server, journal = waiting
    parse = asyncpg.PostgresLogMessage.new

    def translate(fields: dict[str, str], query: str | None = None) -> asyncpg.PostgresLogMessage:
        return parse(fields | {"M": "storniere Warten auf synchrone Replikation wegen Benutzeraufforderung"}, query)

    monkeypatch.setattr(asyncpg.PostgresLogMessage, "new", translate)
    ending = asyncio.create_task(end_wait(server, "pg_cancel_backend"))
    with pytest.raises(JournalFailed, match="the wait for a standby was cancelled"):
        await journal.probe()
    await ending


@pytest.mark.parametrize("function", ["pg_cancel_backend", "pg_terminate_backend"])
async def test_batch_that_no_standby_has_is_not_confirmed(
    waiting: tuple[PostgresServer, PostgresJournal], function: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, journal = waiting
    with monkeypatch.context() as patch:
        patch.setattr("weft.ledger.journal.postgres.REQUEST_MS_MAX", 1_000)
        ending = asyncio.create_task(end_wait(server, function))
        with pytest.raises(JournalFailed):
            await journal.append(LOG[2], Position(2))
        await ending
        # The writer would take the batch in the log as proof of its success.
        with pytest.raises(JournalFailed, match="standby"):
            await journal.read(Position(2), 1)
    assert list(await journal.read(Position(0), 2)) == LOG[:2]
    await require_standby(server, "")
    assert list(await journal.read(Position(2), 1)) == [LOG[2]]
    await append_all(journal, first=3)
