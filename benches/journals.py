"""The rate of durable events of each journal, compared with the database's own client, and the time of a restart.

One writer stores batches of 64 events, each after the last one is durable. The floor is the database's own client,
which stores the same bytes as durably: a row committed with a sync, or a message acknowledged by a server that always
syncs.
"""

import asyncio
import contextlib
import sqlite3
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import asyncpg
import nats

from benches.rounds import Row, Sample, heading, in_turn
from harness.core import CoreHarness, register_node
from harness.journal_servers import NatsServer, PostgresServer
from harness.servers import Coordinator
from harness.unavailable import if_available
from weft.ledger.journal import Journal, SqliteJournal, open_shared_journal
from weft.model.batch import SealedBatch
from weft.model.ids import Position
from weft.model.journal_address import JournalLocation
from weft.runtime.closing import closing

BATCHES, EVENTS = 400, 64
RESTART_EVENTS = 100_000


def make_log() -> list[SealedBatch]:
    core = CoreHarness.with_cluster()
    for number in range(BATCHES):
        core.execute_batch(*(register_node(f"n{number}-{turn}") for turn in range(EVENTS)))
    return core.log


async def timed(append: Callable[[SealedBatch], Awaitable[object]], log: list[SealedBatch]) -> Sample:
    began_s = time.perf_counter()
    for sealed in log:
        await append(sealed)
    took_s = time.perf_counter() - began_s
    return {"events_per_s": sum(len(sealed.batch.entries) for sealed in log) / took_s}


async def ours(journal: Journal, log: list[SealedBatch]) -> Sample:
    async with closing(journal):
        return await timed(lambda sealed: journal.append(sealed, Position(sealed.batch.position - 1)), log)


async def ours_at(location: JournalLocation, log: list[SealedBatch]) -> Sample:
    return await ours(await open_shared_journal(location), log)


async def sqlite_client(path: Path, log: list[SealedBatch]) -> Sample:
    """Stores the same rows as the journal. Like the journal, a separate thread waits for the disk."""

    def write(sealed: SealedBatch) -> None:
        batch = sealed.batch
        connection.execute("BEGIN IMMEDIATE")
        connection.execute("UPDATE tail SET position = ?, digest = ?", (batch.position, sealed.digest))
        connection.execute(
            "INSERT INTO batches VALUES (?, ?, ?, ?)", (batch.position, batch.parent, sealed.digest, sealed.body)
        )
        connection.execute("COMMIT")

    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    connection.executescript(
        "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL;"
        "CREATE TABLE batches (position INTEGER PRIMARY KEY, parent BLOB, digest BLOB, body BLOB);"
        "CREATE TABLE tail (position INTEGER, digest BLOB); INSERT INTO tail VALUES (0, x'00')"
    )
    with contextlib.closing(connection), ThreadPoolExecutor(max_workers=1) as thread:
        return await timed(partial(asyncio.get_running_loop().run_in_executor, thread, write), log)


async def nats_client(url: str, name: str, log: list[SealedBatch]) -> Sample:
    async with closing(await nats.connect(url)) as connection:
        jetstream = connection.jetstream()
        await jetstream.add_stream(name=name.upper(), subjects=[f"{name}.log"])
        return await timed(lambda sealed: jetstream.publish(f"{name}.log", sealed.body), log)


async def postgres_client(url: str, name: str, log: list[SealedBatch]) -> Sample:
    async with closing(await asyncpg.connect(url)) as connection:
        await connection.execute(
            f"CREATE TABLE {name} (position bigint PRIMARY KEY, parent bytea, digest bytea, body bytea)"
        )
        insert = await connection.prepare(f"INSERT INTO {name} VALUES ($1, $2, $3, $4)")
        return await timed(lambda one: insert.fetch(one.batch.position, one.batch.parent, one.digest, one.body), log)


def restart(folder: Path) -> Sample:
    """The time from starting a coordinator until it listens, with the log in `folder`."""
    began_s = time.perf_counter()
    with Coordinator(folder):
        return {"restart_s": time.perf_counter() - began_s}


def long_log(folder: Path) -> None:
    """Writes a journal of a hundred thousand events, as a killed coordinator leaves it."""
    core = CoreHarness.with_cluster()
    for first in range(0, RESTART_EVENTS, 500):
        core.execute_batch(*(register_node(f"n{number}") for number in range(first, first + 500)))
    asyncio.run(ours(SqliteJournal(folder), core.log))


def run() -> list[Row]:
    heading(f"journals (durable events a second, one writer, {EVENTS} events a batch)")
    rows: list[Row] = []
    log = make_log()
    turn = iter(range(1_000))
    with tempfile.TemporaryDirectory() as folder:

        def fresh() -> Path:
            return Path(tempfile.mkdtemp(dir=folder))

        rows += in_turn(
            {"events_per_s": Row("sqlite", "events/s", "≥ 0.80")},
            lambda: asyncio.run(sqlite_client(fresh() / "own.sqlite", log)),
            lambda: asyncio.run(ours(SqliteJournal(fresh()), log)),
        )
        backends = ("nats", partial(NatsServer, fresh()), nats_client), ("postgres", PostgresServer, postgres_client)
        for kind, start, client in backends:
            with if_available(kind), start() as server:
                rows += in_turn(
                    {"events_per_s": Row(kind, "events/s", "≥ 0.80")},
                    lambda: asyncio.run(client(server.url, f"own{next(turn)}", log)),  # noqa: B023
                    lambda: asyncio.run(ours_at(server.location(f"ours{next(turn)}"), log)),
                )
        heading(f"a restart after a kill ({RESTART_EVENTS} events; the floor is 2 s)")
        folder_of_log = fresh()
        long_log(folder_of_log)
        rows += in_turn(
            {"restart_s": Row("restart", "s", "≤ 1.00")},
            lambda: {"restart_s": 2.0},
            lambda: restart(folder_of_log),
        )
    return rows
