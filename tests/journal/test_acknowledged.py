"""A shared journal that has lost acknowledged batches is refused; one of a later version is not called damaged."""

import asyncio
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest

from harness.core import append_all, core_with_nodes
from harness.journal_servers import PostgresServer
from harness.ports import free_port, is_listening
from harness.waiting import wait_until
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.acknowledged import AcknowledgedTail
from weft.ledger.journal.postgres import PostgresJournal
from weft.model.batch import SealedBatch, unseal
from weft.model.errors import JournalDamaged, LaterVersion, Misconfigured
from weft.model.ids import Position
from weft.model.journal_address import JournalKind, JournalLocation

LOCATION = JournalLocation(kind=JournalKind.POSTGRES, name="weft", shown="postgres://a/weft")


async def journal_with(log: list[SealedBatch]) -> MemoryJournal:
    journal = MemoryJournal()
    await append_all(journal, log)
    return journal


def check(directory: Path, log: list[SealedBatch]) -> None:
    async def scenario() -> None:
        await AcknowledgedTail(directory, LOCATION).check(await journal_with(log))

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("held", "why"),
    [
        (core_with_nodes("1", "2").log[:-1], "ends at position 3"),
        (core_with_nodes("1", "another").log, "has a different batch"),
    ],
)
def test_journal_without_acknowledged_batches_is_refused(tmp_path: Path, held: list[SealedBatch], why: str) -> None:
    log, tail = core_with_nodes("1", "2").log, AcknowledgedTail(tmp_path, LOCATION)
    check(tmp_path, log[:1])
    for sealed in log:
        tail.record(sealed.batch.position, sealed.digest)
    tail.close()
    check(tmp_path, log)
    with pytest.raises(JournalDamaged, match=why):
        check(tmp_path, held)
    # A start that ended while it replayed the log has not forgotten the end.
    again = AcknowledgedTail(tmp_path, LOCATION)
    asyncio.run(again.check(asyncio.run(journal_with(log))))
    again.record(log[0].batch.position, log[0].digest)
    again.close()
    with pytest.raises(JournalDamaged, match=why):
        check(tmp_path, held)


def test_batch_of_later_version_is_not_damaged() -> None:
    sealed = core_with_nodes("1").log[-1]
    outline = msgspec.msgpack.decode(sealed.body)
    outline["entries"][0]["event"]["type"] = "SomethingNew"
    with pytest.raises(LaterVersion, match="SomethingNew"):
        unseal(msgspec.msgpack.encode(outline), sealed.batch.position)
    with pytest.raises(JournalDamaged, match="cannot be read"):
        unseal(sealed.body[:-9], sealed.batch.position)


@pytest.mark.parametrize("mode", ["session", "transaction"])
def test_pooler_must_keep_sessions(postgres_server: PostgresServer, mode: str) -> None:
    program = shutil.which("pgbouncer")
    if program is None:
        pytest.skip("no pgbouncer here: apt-get install pgbouncer")
    port, settings = free_port(), postgres_server.directory / f"pooler-{mode}.ini"
    settings.write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={postgres_server.port} user=weft\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nauth_type = any\npool_mode = {mode}\n"
        "unix_socket_dir =\n"
    )
    pooler = subprocess.Popen([program, "-q", str(settings)], stderr=subprocess.DEVNULL, **postgres_server.user)
    location = msgspec.structs.replace(
        postgres_server.location(f"pooled_{mode}"), servers=(f"postgresql://weft@127.0.0.1:{port}/postgres",)
    )

    async def scenario() -> None:
        journal = await PostgresJournal.open(location)
        try:
            await journal.append(core_with_nodes().log[0], Position(0))
        finally:
            await journal.close()

    try:
        wait_until(lambda: is_listening(port))
        if mode == "session":
            asyncio.run(scenario())
        else:
            with pytest.raises(Misconfigured, match="pool_mode = session"):
                asyncio.run(scenario())
    finally:
        pooler.kill()
        pooler.wait(timeout=10)
