"""A journal of an earlier version is signed from its first write on. A shared one then has one secret."""

import asyncio
from collections.abc import Sequence

import pytest

from harness.core import append_all, core_with_nodes
from harness.waiting import wait_until
from tests.process.access.conftest import Site
from tests.process.access.test_log_across_rotation import add, names
from tests.process.conftest import DEADLINE_S
from weft.ledger.journal import SqliteJournal, open_shared_journal
from weft.model.batch import SealedBatch
from weft.model.errors import WeftError
from weft.model.ids import Position
from weft.runtime.closing import closing

pytestmark = pytest.mark.process


def test_released_postgres_journal_is_signed(site, postgres_server):
    async def formats(released=()):
        async with closing(await open_shared_journal(postgres_server.location("released"))) as journal:
            await append_all(journal, released)
            return [sealed.batch.format for sealed in await journal.read(Position(0), 100)]

    def writes(name):
        try:
            add(site, site.old, name)
        except WeftError:
            return False
        return True

    assert set(unsigned := asyncio.run(formats(core_with_nodes("1").log))) == {1}
    site.settings |= {"WEFT_JOURNAL": f"{postgres_server.url}?schema=released", "WEFT_TERM_LEASE_MS": "1000"}
    site.coordinate()
    wait_until(lambda: writes("before"))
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


def test_released_sqlite_journal_is_signed(site: Site) -> None:
    async def formats(released: Sequence[SealedBatch] = ()) -> list[int]:
        async with closing(SqliteJournal(site.directory("ada"))) as journal:
            await append_all(journal, released)
            return [sealed.batch.format for sealed in await journal.read(Position(0), 100)]

    assert set(unsigned := asyncio.run(formats(core_with_nodes("1").log))) == {1}
    site.coordinate()
    add(site, site.old, "later")
    assert names(site, site.old) == ["1", "later"]
    site.weft("ada", "ledger authenticate", status=2)
    site.coordinator.kill()
    assert set(asyncio.run(formats())[len(unsigned) :]) == {2}
