"""A journal of an earlier version is authenticated on request. A shared one then has one secret."""

import asyncio
from collections.abc import Sequence

import pytest

from harness.core import append_all, core_with_nodes
from harness.waiting import wait_until
from tests.process.access.conftest import Site
from tests.process.access.test_log_across_rotation import add, names
from tests.process.conftest import DEADLINE_S
from weft.journal import SqliteJournal, open_shared_journal
from weft.model.batch import SealedBatch
from weft.model.errors import WeftError
from weft.model.ids import Position
from weft.runtime.closing import closing

pytestmark = pytest.mark.process


def test_released_postgres_journal_is_authenticated_on_request(site, postgres_server):
    async def formats(released=()):
        async with closing(await open_shared_journal(postgres_server.place("released"))) as journal:
            await append_all(journal, released)
            return [sealed.batch.format for sealed in await journal.read(Position(0), 100)]

    def writes(name):
        try:
            add(site, site.old, name)
        except WeftError:
            return False
        return True

    asyncio.run(formats(core_with_nodes("1").log))
    site.settings |= {"WEFT_JOURNAL": f"{postgres_server.url}?schema=released", "WEFT_TERM_LEASE_MS": "1000"}
    site.coordinate()
    assert any("the journal is not authenticated" in line for line in site.coordinator.lines)
    wait_until(lambda: writes("before"))
    assert set(unsigned := asyncio.run(formats())) == {1}
    site.weft("ada", "ledger authenticate")
    wait_until(lambda: writes("later"))
    assert set(asyncio.run(formats())[len(unsigned) :]) == {2}
    site.coordinator.end()

    stranger = site.launch_coordinator("bob", WEFT_SECRET="another secret, which is long enough")
    assert (stranger.wait(DEADLINE_S), "written with another secret" in stranger.last_line) == (2, True)
    site.weft("bob", "ledger authenticate", status=2, WEFT_SECRET="another secret, which is long enough")
    site.coordinate("cyd")
    wait_until(lambda: writes("last"))
    assert names(site, site.old) == ["1", "before", "last", "later"]


def test_released_sqlite_journal_is_authenticated_on_request(site: Site) -> None:
    async def formats(released: Sequence[SealedBatch] = ()) -> list[int]:
        async with closing(SqliteJournal(site.directory("ada"))) as journal:
            await append_all(journal, released)
            return [sealed.batch.format for sealed in await journal.read(Position(0), 100)]

    asyncio.run(formats(core_with_nodes("1").log))
    (site.directory("ada") / "postgres-weft.tail").touch()
    site.coordinate()
    for warning in ("the journal is not authenticated", "last ran on PostgreSQL or NATS"):
        assert any(warning in line for line in site.coordinator.lines)
    add(site, site.old, "before")
    site.weft("ada", "ledger authenticate", status=2)
    site.coordinator.kill()
    assert set(unsigned := asyncio.run(formats())) == {1}
    site.weft("ada", "ledger authenticate")
    site.coordinate()
    add(site, site.old, "later")
    assert names(site, site.old) == ["1", "before", "later"]
    site.coordinator.kill()
    assert set(asyncio.run(formats())[len(unsigned) :]) == {2}
