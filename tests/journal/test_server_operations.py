"""What administrators do to a journal's server: a switchover, maintenance, a restore, and TLS."""

import os
import subprocess
from pathlib import Path
from urllib.parse import quote

import asyncpg
import pytest
from nats.js import JetStreamContext
from nats.js.errors import BadRequestError

from harness.journal_servers import NatsServer, PostgresServer, find_postgres
from tests.journal.test_postgres import LOG, append_all, execute
from weft.ledger.journal import open_shared_journal
from weft.ledger.journal.postgres import PostgresJournal
from weft.model.errors import JournalFailed, Misconfigured
from weft.model.ids import Position
from weft.model.journal_address import parse_journal
from weft.runtime.closing import closing


async def count_sessions(server: PostgresServer, condition: str) -> int:
    async with closing(await asyncpg.connect(server.url)) as connection:
        return int(await connection.fetchval(f"SELECT count(*) FROM pg_stat_activity WHERE {condition}"))


def run_program(name: str, *arguments: str | Path) -> None:
    subprocess.run([f"{find_postgres()}/{name}", *arguments], check=True, capture_output=True, timeout=60)


def make_certificate(folder: Path) -> tuple[Path, Path]:
    certificate, key = folder / "server.crt", folder / "server.key"
    options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=server"
    command = ["openssl", *options.split(), "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*command, "-out", certificate, "-keyout", key], check=True, capture_output=True, timeout=60)
    return certificate, key


async def test_postgres_journal_waits_for_the_primary() -> None:
    with PostgresServer() as server:
        async with closing(await PostgresJournal.open(server.location("switched"))) as journal:
            await append_all(journal, last=2)
            server.stop()
            (server.directory / "data" / "standby.signal").touch()
            server._ready = "ready to accept read-only connections"
            server.start()
            # A connection that stayed with the standby would answer, and never find the new primary.
            with pytest.raises(JournalFailed, match="is a standby"):
                await journal.tail()
            await execute(server, "SELECT pg_promote()")
            await append_all(journal, first=2)
            assert list(await journal.read(Position(0), 100)) == LOG


async def test_postgres_backup_is_restored_beside_a_follower(postgres_server: PostgresServer, tmp_path: Path) -> None:
    location, backup = postgres_server.location("restored"), tmp_path / "backup"
    async with closing(await PostgresJournal.open(location)) as writer:
        await append_all(writer, last=3)
        run_program("pg_dump", "--format=custom", "--schema=restored", f"--file={backup}", postgres_server.url)
        async with closing(await PostgresJournal.open(location)) as follower:
            await execute(postgres_server, "SET lock_timeout = '10s'", "VACUUM FULL restored.tail")
            run_program("pg_restore", "--clean", "--single-transaction", f"--dbname={postgres_server.url}", backup)
            await append_all(writer, first=3)
            assert list(await follower.read(Position(0), 100)) == LOG


async def test_postgres_sessions_stop_waiting_for_a_lock(
    postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.ledger.journal.postgres.REQUEST_MS_MAX", 60_000)
    async with (
        closing(await PostgresJournal.open(postgres_server.location("locked"))) as journal,
        closing(await asyncpg.connect(postgres_server.url)) as administrator,
    ):
        await administrator.execute("BEGIN; LOCK locked.tail")
        with pytest.raises(JournalFailed, match="lock timeout"):
            await journal.tail()
        assert await count_sessions(postgres_server, "wait_event_type = 'Lock'") == 0


async def test_postgres_verifies_the_certificate(tmp_path: Path) -> None:
    with PostgresServer() as server:
        server.stop()
        certificate, key = make_certificate(server.directory / "data")
        os.chown(key, server.user.get("user", -1), -1)
        (server.directory / "data" / "postgresql.auto.conf").write_text("ssl = on\n")
        (server.directory / "data" / "pg_hba.conf").write_text("hostssl all all 127.0.0.1/32 trust\n")
        server.start()
        url = f"{server.url}?schema=secure&sslmode=verify-full&sslrootcert="
        async with closing(await PostgresJournal.open(parse_journal(f"{url}{certificate}", "WEFT_JOURNAL"))) as journal:
            await append_all(journal)
        with pytest.raises(JournalFailed, match="CERTIFICATE_VERIFY_FAILED"):
            await PostgresJournal.open(parse_journal(f"{url}{make_certificate(tmp_path)[0]}", "WEFT_JOURNAL"))


async def test_nats_verifies_the_certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    certificate, key = make_certificate(tmp_path)
    with NatsServer(tmp_path, settings=[f'tls {{ cert_file: "{certificate}", key_file: "{key}" }}']) as server:
        location = parse_journal(f"tls://127.0.0.1:{server.port}/secure?monitor=none", "WEFT_JOURNAL")
        with pytest.raises(Misconfigured, match=r"not trusted.*CERTIFICATE_VERIFY_FAILED"):
            await open_shared_journal(location)
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        async with closing(await open_shared_journal(location)) as journal:
            await journal.append(LOG[0], Position(0))


async def test_nats_without_tls_is_refused_if_the_url_asks_for_it(nats_server: NatsServer) -> None:
    with pytest.raises(Misconfigured, match=r"not trusted.*secure connection not available"):
        await open_shared_journal(
            parse_journal(f"tls://127.0.0.1:{nats_server.port}/secure?monitor=none", "WEFT_JOURNAL")
        )


async def test_nats_stream_is_created_once_the_cluster_has_formed(
    nats_server: NatsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Version 2.12 answers like this while its three servers are starting."""
    add_stream = JetStreamContext.add_stream

    async def refuse_once(*_: object) -> None:
        monkeypatch.setattr(JetStreamContext, "add_stream", add_stream)
        raise BadRequestError(code=400, err_code=10005, description="no suitable peers for placement")

    monkeypatch.setattr(JetStreamContext, "add_stream", refuse_once)
    async with closing(await open_shared_journal(nats_server.location("forming"))) as journal:
        await journal.append(LOG[0], Position(0))


async def test_port_that_the_client_cannot_parse_is_a_wrong_setting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PGPORT", "x")
    with pytest.raises(Misconfigured, match="cannot parse the journal's address"):
        await open_shared_journal(parse_journal(f"postgres://{quote(str(tmp_path), safe='')}/db", "WEFT_JOURNAL"))
