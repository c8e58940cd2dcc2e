"""What Weft reads back from disks and from the pool, and what layers, CometBFT and web servers send."""

import asyncio
import base64
import socket
import sqlite3
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from harness.core import CoreHarness, append_all, register_node
from tests.fuzz.running import Parser
from weft.agent.extent_plan import SavedHoldings
from weft.agent.restart import FORMAT, State
from weft.api.witness import BlobKept, BlobLine, BlobList
from weft.client.datasets import http_source
from weft.client.datasets.listing import Listing, encode_listing
from weft.client.datasets.source import FOLDER, Info
from weft.jobs.unservable_programs import SHELL, find_obstacle_in_file
from weft.ledger.availability.layer import commit_to
from weft.ledger.availability.layers.celestia.commitment import share_commitment
from weft.ledger.availability.layers.celestia.node import CelestiaNode
from weft.ledger.availability.layers.celestia.node_errors import CallFailed
from weft.ledger.availability.layers.celestia.rpc import Rpc
from weft.ledger.availability.layers.witness_client import BlobServer, ServerHealth
from weft.ledger.availability.server import blob_log
from weft.ledger.cometbft import abci
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.sqlite import FILE_NAME, TAIL_NOTE, holds_nothing
from weft.ledger.journal.sqlite_repair import repair_batch, repair_checksums
from weft.model.celestia_namespace import parse_namespace
from weft.model.errors import Failed
from weft.model.ids import Incarnation, Position
from weft.runtime.interfaces import Answer
from weft.runtime.local_channel import LocalChannel

_BLOB = b"a batch"
_NAMESPACE = parse_namespace("00" * 19 + "ab" * 10)
_TIMEOUT_MS = 1_000
_COLUMNS = (
    *(("tail", one) for one in ("position", "digest", "first")),
    *(("batches", one) for one in ("parent", "digest", "body")),
)


def parsers() -> list[Parser]:
    listing = encode_listing([("a", Info(0o100444, 1)), ("b", FOLDER), ("c", Info(0o120777, target=b"a"))])
    return [
        *_of_celestia(),
        *_of_witnesses(),
        *_of_journals(),
        _abci_parser(),
        _hand_over_parser(),
        Parser("listing", _refusing_with(OSError)(_read_listing), [listing]),
        Parser(
            "HTTP date", lambda text: http_source._time_ns(text.decode("latin-1")), [b"Fri, 08 Jan 2027 10:10:13 GMT"]
        ),
        Parser("program", _inspect_program, [SHELL.read_bytes()[:1_024], b"#!/usr/bin/env -S A=1 sh -e\n"]),
    ]


@contextmanager
def _refusing_with(kind: type[Exception]) -> Iterator[None]:
    """For a parser whose documented error its caller converts."""
    try:
        yield
    except kind as error:
        raise Failed(str(error)) from error


@contextmanager
def folder_of(files: Mapping[str, bytes]) -> Iterator[Path]:
    with TemporaryDirectory(dir=".") as folder:
        for name, content in files.items():
            Path(folder, name).write_bytes(content)
        yield Path(folder)


class _CannedHttp:
    def __init__(self, status: int, body: bytes) -> None:
        self._answer = Answer(status, {}, body)

    async def send(self, *_: object, **__: object) -> Answer:
        return self._answer

    async def close(self) -> None: ...


def _of_celestia() -> list[Parser]:
    def parser(
        name: str, call: Callable[[CelestiaNode], Awaitable[object]], *replies: object, accepts: bool = True
    ) -> Parser:
        def parse(body: bytes) -> object:
            with _refusing_with(CallFailed):
                return asyncio.run(call(CelestiaNode(Rpc(_CannedHttp(200, body), "http://a", None, "a"), _NAMESPACE)))

        return Parser(f"Celestia {name}", parse, list(map(msgspec.json.encode, replies)), accepts)

    def reply(**fields: object) -> dict[str, object]:
        return {"jsonrpc": "2.0", "id": 0, **fields}

    mark = share_commitment(_NAMESPACE, _BLOB)
    blob = {"data": base64.b64encode(_BLOB).decode(), "share_version": 0}
    signed = blob | {"share_version": 1, "signer": bytes(20)}
    missing = reply(id=1, error={"code": 1, "message": "blob: not found"})
    refusals = ("broadcast tx error: insufficient funds code: 5", "rejected with execution code 11")
    return [
        parser("height", lambda node: node.submit([], None, _TIMEOUT_MS), reply(result=7)),
        parser("blob", lambda node: node.get(1, mark, _TIMEOUT_MS), reply(result=blob)),
        parser("blobs", lambda node: node.blobs([1, 2], _TIMEOUT_MS), [reply(result=[blob, signed]), missing]),
        parser("shares", lambda node: node.occupied([1], _TIMEOUT_MS), [reply(result=[{"shares": ["AA=="]}])]),
        parser("head", lambda node: node.head(_TIMEOUT_MS), reply(result={"header": {"height": "7", "chain_id": "a"}})),
        parser("sync state", lambda node: node.sync_state(_TIMEOUT_MS), reply(result={"height": 1, "to_height": 2})),
        parser(
            "error",
            lambda node: node.submit([], None, _TIMEOUT_MS),
            *(reply(error={"code": 1, "message": text}) for text in refusals),
            accepts=False,
        ),
    ]


def _of_witnesses() -> list[Parser]:
    def parser(name: str, call: Callable[[BlobServer], Awaitable[object]], reply: object, status: int = 200) -> Parser:
        def parse(body: bytes) -> object:
            return asyncio.run(call(BlobServer(_CannedHttp(status, body), "http://a", None, "quorum")))

        return Parser(f"witness {name}", parse, [msgspec.json.encode(reply)], status == 200)

    commitment = commit_to(_BLOB)
    kept = BlobKept(commitment=commitment, height=1, validator_id="a", signature_hex="ab" * 64)
    page = BlobList(blobs=[BlobLine(commitment=commitment, height=1, size_bytes=7)], next=1, is_end=True)
    with folder_of({}) as folder, closing(blob_log.BlobLog(folder)) as log:
        log.append([blob_log.NewBlob(commit_to(blob), blob, 0) for blob in (_BLOB, b"b" * 40, b"c")])
        stored = log.path.read_bytes()
    return [
        parser("put", lambda server: server.put(commitment, _BLOB, {}, _TIMEOUT_MS), kept),
        parser("list", lambda server: server.list(0, 10, _TIMEOUT_MS), page),
        parser("health", lambda server: server.health(_TIMEOUT_MS), ServerHealth(status="ok", height=1)),
        parser("refusal", lambda server: server.health(_TIMEOUT_MS), {"error": "the disk is full"}, 503),
        Parser("witness log", _read_blob_log, [stored]),
    ]


def _read_blob_log(content: bytes) -> None:
    with folder_of({blob_log.FILE_NAME: content}) as folder, closing(blob_log.BlobLog(folder)) as log:
        for entry in log.after(0, 10)[0]:
            log.read(entry.commitment)


def _of_journals() -> list[Parser]:
    core = CoreHarness.with_cluster()
    core.execute(register_node("a"))

    async def fill(folder: Path) -> tuple[dict[str, bytes], dict[str, bytes]]:
        journal = SqliteJournal(folder)
        await append_all(journal, core.log)
        after_kill = {name: (folder / name).read_bytes() for name in (FILE_NAME, TAIL_NOTE, f"{FILE_NAME}-wal")}
        await journal.close()
        return after_kill, {name: (folder / name).read_bytes() for name in (FILE_NAME, TAIL_NOTE)}

    with folder_of({}) as folder:
        after_kill, closed = asyncio.run(fill(folder))
    last = core.log[-1]
    values = (last.batch.position, last.digest, 1, last.batch.parent, last.digest, last.body)
    rows = [msgspec.msgpack.encode([number, value]) for number, value in enumerate(values)]
    return [
        Parser("journal rows", partial(_read_changed_row, closed), rows),
        *(
            Parser(f"journal {kind}", partial(_read_changed_file, files, name), [files[name]])
            for kind, files, name in (
                ("database", closed, FILE_NAME),
                ("tail", closed, TAIL_NOTE),
                ("WAL", after_kill, f"{FILE_NAME}-wal"),
            )
        ),
    ]


def _read_changed_file(files: Mapping[str, bytes], name: str, content: bytes) -> None:
    with folder_of({**files, name: content}) as folder:
        repair_checksums(folder / f"{FILE_NAME}-wal")
        asyncio.run(read_journal(folder))


def _read_changed_row(files: Mapping[str, bytes], change: bytes) -> None:
    """`change` has the index of a column and its new value. A flipped bit can give a value any type."""
    with folder_of(files) as folder:
        with (
            suppress(ValueError, TypeError, LookupError, OverflowError, RecursionError, sqlite3.Error),
            closing(sqlite3.connect(folder / FILE_NAME, isolation_level=None)) as connection,
        ):
            number, value = msgspec.msgpack.decode(change)
            table, column = _COLUMNS[number]
            connection.execute(
                f"UPDATE {table} SET {column} = ? WHERE position = (SELECT position FROM tail)", (value,)
            )
        try:
            asyncio.run(read_journal(folder))
        finally:
            repair_batch(folder / FILE_NAME, Position(2))


async def read_journal(folder: Path) -> None:
    """As a coordinator that starts."""
    holds_nothing(folder)
    journal = SqliteJournal(folder)
    try:
        await journal.read(Position(max(0, await journal.oldest() - 1)), 100)
        await journal.read(await journal.tail(), 100)
    finally:
        await journal.close()


class _Application:
    """Accepts everything, provided that its transactions are bytes."""

    height = 0

    def resume(self) -> int:
        return 0

    def admit(self, transaction: bytes) -> bool:
        return self.accepts([transaction])

    keep = admit

    def propose(self, waiting: Sequence[bytes]) -> Sequence[bytes]:
        self.accepts(waiting)
        return waiting

    def accepts(self, block: Sequence[bytes]) -> bool:
        assert all(isinstance(transaction, bytes) for transaction in block)
        return True

    async def commit(self, block: Sequence[bytes]) -> None:
        self.accepts(block)


class _Discarding:
    def is_closing(self) -> bool:
        return True

    def close(self) -> None: ...


def serve_abci(frames: bytes) -> None:
    async def serve() -> None:
        reader, writer = asyncio.StreamReader(), _Discarding()
        reader.feed_data(frames)
        reader.feed_eof()
        await abci.AbciService(_Application(), ["ab"], lambda _: None).serve(reader, writer)

    asyncio.run(serve())


def _abci_parser() -> Parser:
    def frame(method: int, *fields: tuple[int, Any]) -> bytes:
        message = abci.encode([(method, abci.encode(fields))])
        return abci._varint(len(message)) + message

    method = abci._Method
    requests = (
        frame(method.INFO, (1, b"0.38")),
        frame(method.QUERY, (2, b"/p2p/filter/id/ab")),
        frame(method.CHECK_TX, (1, _BLOB), (2, 1)),
        frame(method.PREPARE_PROPOSAL, (1, 1 << 20), (2, _BLOB)),
        frame(method.PROCESS_PROPOSAL, (1, _BLOB), (5, 1)),
        frame(method.FINALIZE_BLOCK, (1, _BLOB), (5, 1)) + frame(method.COMMIT),
    )
    return Parser("ABCI", serve_abci, [request + frame(method.FLUSH) for request in requests])


def receive_state(content: bytes) -> State:
    """Raises OSError."""
    sender, receiver = socket.socketpair()
    with LocalChannel(receiver) as channel:
        with sender:
            sender.sendall(content)
        return channel.receive(State, 1.0)


def _hand_over_parser() -> Parser:
    sender, receiver = socket.socketpair()
    with LocalChannel(sender) as channel, receiver:
        channel.send(State(FORMAT, Incarnation(1), SavedHoldings(), bytes(8)), 1.0)
        return Parser("hand-over", _refusing_with(OSError)(receive_state), [receiver.recv(1 << 16)])


def _read_listing(content: bytes) -> object:
    listing = Listing(content)
    return listing.is_complete, listing.find("b"), list(listing)


def _inspect_program(content: bytes) -> object:
    with folder_of({"program": content}) as folder:
        return find_obstacle_in_file(folder / "program")
