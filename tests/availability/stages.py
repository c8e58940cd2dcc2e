"""Real layers for tests, each with ways to take it down, bring it up again and damage it."""

import asyncio
import base64
import io
import os
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Protocol

from weft.api.server import Gate
from weft.api.server.server import HttpServer, bind
from weft.ledger.availability.archive import Archive
from weft.ledger.availability.layer import Commitment, Cursor, Layer, LayerHealth
from weft.ledger.availability.layers import (
    CelestiaLayer,
    EmergencyLayer,
    HttpxHttp,
    MemoryLayer,
    QuorumLayer,
    ValidatorAddress,
)
from weft.ledger.availability.server.blob_log import BlobLog
from weft.ledger.availability.server.blob_store import BlobStore
from weft.ledger.availability.server.service import Witness
from weft.ledger.journal.envelope import Publisher
from weft.model.celestia_namespace import Namespace, parse_namespace
from weft.model.errors import Disconnected, WeftError
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.interfaces import Answer, Clock
from weft.runtime.telemetry import Log
from weft.testing.celestia import ChainDouble, Fate, NodeDouble, mint_token
from weft.testing.faults import Fault

START = Cursor("")


async def check_health(layer: Layer) -> LayerHealth:
    """Return a layer's health. A layer that raises the reason why it takes no writes is unavailable."""
    try:
        return await layer.probe()
    except WeftError:
        return LayerHealth.UNAVAILABLE


class Stage(Protocol):
    """A layer, and the means to disturb it."""

    @property
    def layer(self) -> Layer: ...

    @property
    def scan_proves_storage(self) -> bool:
        """Return whether a blob found by a scan is as durable as any other."""

    async def take_down(self) -> None:
        """Make the layer unreachable."""

    async def bring_up(self) -> None:
        """Make the layer reachable again."""

    async def damage(self, commitment: Commitment) -> None:
        """Replace the bytes of a blob everywhere the layer keeps it."""

    async def lose_next_answer(self) -> None:
        """Complete the next put without its answer reaching the caller."""

    async def restore_answers(self) -> None:
        """Let answers through again."""

    def reopen(self) -> Layer:
        """Open the layer as another process would."""

    def open_elsewhere(self) -> Layer | None:
        """Open a layer of the same kind at another address, or return None if it has no address."""


class SystemClock:
    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000


class SteppedClock:
    """A clock that only the test advances, so that a busy machine does not decide where a deadline expires."""

    def __init__(self) -> None:
        self.elapsed_ms = 0

    def monotonic_ms(self) -> int:
        return self.elapsed_ms


class SystemRandom:
    def draw(self, size_bytes: int) -> bytes:
        return os.urandom(size_bytes)


class MemoryStage:
    scan_proves_storage = True

    def __init__(self) -> None:
        self.layer = MemoryLayer(SystemClock(), SystemRandom())

    async def take_down(self) -> None:
        self.layer.is_down = True

    async def bring_up(self) -> None:
        self.layer.is_down = False

    def reopen(self) -> Layer:
        return MemoryLayer(SystemClock(), SystemRandom())

    def open_elsewhere(self) -> None:
        return None

    async def damage(self, commitment: Commitment) -> None:
        self.layer.damage(commitment, b"something else")

    async def restore_answers(self) -> None: ...

    async def lose_next_answer(self) -> None:
        self.layer.fails_after = Fault.after(0)


class LossyHttp(HttpxHttp):
    """An HTTP client over loopback that can drop answers."""

    def __init__(self) -> None:
        super().__init__()
        self.loses_count = 0

    async def send(self, method: str, url: str, **rest: object) -> Answer:
        answer = await super().send(method, url, **rest)  # type: ignore[arg-type]
        if method in ("PUT", "POST") and self.loses_count > 0:
            self.loses_count -= 1
            raise Disconnected(f"the connection to {url} ended", url=url)
        return answer


class LocalServer:
    """An ASGI application on a port that it keeps when it restarts.

    It is started and stopped by hand, because the server's own shutdown sleeps for 0.2 s, and these tests stop servers
    hundreds of times.
    """

    def __init__(self) -> None:
        self.port = 0
        self._server: HttpServer | None = None
        self._listener: socket.socket | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def start(self, app: object) -> None:
        self._listener = bind("127.0.0.1", self.port)
        self.port = self._listener.getsockname()[1]
        server = HttpServer(app, lambda: None, lambda: None)  # type: ignore[arg-type]
        server.config.load()
        server.lifespan = server.config.lifespan_class(server.config)
        await server.startup([self._listener])
        self._server = server

    async def stop(self) -> None:
        """Stop as a killed process does: connections break, and requests get no answer."""
        if self._server is None or self._listener is None:
            return
        server, self._server = self._server, None
        for one in server.servers:
            one.close()
        self._listener.close()
        for connection in list(server.server_state.connections):
            connection.transport.abort()
        for task in list(server.server_state.tasks):
            task.cancel()
        await asyncio.gather(*server.server_state.tasks, return_exceptions=True)


class WitnessStage:
    """A real witness over loopback. It reopens its directory when it restarts."""

    def __init__(self, directory: Path, *, key: object = None, name: str = "") -> None:
        self.directory = directory
        self.running = LocalServer()
        self._key, self._name = key, name
        self._store: BlobStore | None = None

    async def start(self) -> None:
        self._store = BlobStore(BlobLog(self.directory))
        log = Log(io.StringIO(), lambda: 0)
        witness = Witness(self._store, Gate(["token"]), SystemRandom(), log, key=self._key, name=self._name)  # type: ignore[arg-type]
        await self.running.start(witness.app)

    async def stop(self) -> None:
        await self.running.stop()
        if self._store is not None:
            await self._store.close()
            self._store = None

    def keeps(self, commitment: Commitment) -> bool:
        return self._store is not None and self._store.log.found(commitment) is not None

    def damage(self, commitment: Commitment) -> None:
        assert self._store is not None
        entry = self._store.log.found(commitment)
        assert entry is not None
        with self._store.log.path.open("r+b") as file:
            file.seek(entry.offset)
            (byte,) = file.read(1)
            file.seek(entry.offset)
            file.write(bytes([byte ^ 1]))


class EmergencyStage:
    scan_proves_storage = True

    def __init__(self, directory: Path) -> None:
        self.witness = WitnessStage(directory / "emergency")
        self.http = LossyHttp()

    async def open(self) -> None:
        await self.witness.start()
        self.layer = self.reopen()

    def reopen(self) -> EmergencyLayer:
        return EmergencyLayer(self.http, SystemClock(), self.witness.running.url, "token", timeout_ms=5_000)

    def open_elsewhere(self) -> EmergencyLayer:
        return EmergencyLayer(self.http, SystemClock(), "http://127.0.0.1:1", "token", timeout_ms=5_000)

    async def close(self) -> None:
        await self.layer.close()
        await self.http.close()
        await self.witness.stop()

    async def take_down(self) -> None:
        await self.witness.stop()

    async def bring_up(self) -> None:
        await self.witness.start()

    async def damage(self, commitment: Commitment) -> None:
        self.witness.damage(commitment)

    async def restore_answers(self) -> None: ...

    async def lose_next_answer(self) -> None:
        self.http.loses_count = 1


CLUSTER = SigningKey.from_secret(b"the cluster of these tests", Domain.PUBLISHER).public


class QuorumStage:
    """Four validators, of which three must sign."""

    scan_proves_storage = False

    def __init__(self, directory: Path, *, count: int = 4, timeout_ms: int = 5_000, pinned: bool = True) -> None:
        self.keys = [SigningKey(bytes([number]) * 32, Domain.VALIDATOR) for number in range(count)]
        self.witnesses = [
            WitnessStage(directory / f"validator-{number}", key=key, name=f"v{number}")
            for number, key in enumerate(self.keys)
        ]
        self.http = LossyHttp()
        self.timeout_ms = timeout_ms
        self.pinned = pinned

    async def open(self) -> None:
        await asyncio.gather(*(witness.start() for witness in self.witnesses))
        self.layer = self.new_layer()

    def new_layer(self) -> QuorumLayer:
        """Open the layer as another coordinator of the same cluster."""
        return self._layer_of([witness.running.url for witness in self.witnesses])

    def reopen(self) -> QuorumLayer:
        return self.new_layer()

    def open_elsewhere(self) -> QuorumLayer:
        return self._layer_of(["http://127.0.0.1:1", *(witness.running.url for witness in self.witnesses[1:])])

    def _layer_of(self, urls: list[str]) -> QuorumLayer:
        return QuorumLayer(
            self.http,
            SystemClock(),
            [
                ValidatorAddress(url, key.public if self.pinned else None)
                for url, key in zip(urls, self.keys, strict=True)
            ],
            CLUSTER,
            "token",
            threshold_percent=67,
            timeout_ms=self.timeout_ms,
        )

    async def close(self) -> None:
        await self.layer.close()
        await self.http.close()
        await asyncio.gather(*(witness.stop() for witness in self.witnesses))

    async def take_down(self) -> None:
        await asyncio.gather(*(witness.stop() for witness in self.witnesses))

    async def bring_up(self) -> None:
        await asyncio.gather(*(witness.start() for witness in self.witnesses))

    async def damage(self, commitment: Commitment) -> None:
        await self.wait_for_all_validators(commitment)
        for witness in self.witnesses:
            witness.damage(commitment)

    async def wait_for_all_validators(self, commitment: Commitment) -> None:
        """Wait until the slowest validator has the blob too."""
        while not all(witness.keeps(commitment) for witness in self.witnesses):  # noqa: ASYNC110 — another thread writes the files.
            await asyncio.sleep(0.005)

    async def restore_answers(self) -> None: ...

    async def lose_next_answer(self) -> None:
        # Enough for the others to be too few. The quorum gives up on the remaining answers.
        self.http.loses_count = 2


NAMESPACE = parse_namespace("00" * 19 + "77656674000000000001")
NAMESPACE_TEXT = base64.b64encode(NAMESPACE).decode()
OTHER_NAMESPACE = parse_namespace("00" * 19 + "77656674000000000002")
PUBLISHER = SigningKey.from_secret(b"the cluster of these tests", Domain.PUBLISHER)
NODE_SECRET = b"the node's own"


class CelestiaStage:
    """The double of a Celestia node, with a block every 20 ms."""

    scan_proves_storage = True

    def __init__(
        self, directory: Path, *, timeout_ms: int = 5_000, block_ms: int = 20, clock: Clock | None = None
    ) -> None:
        self.clock = clock or SystemClock()
        self.directory = directory
        self.running = LocalServer()
        self.http = LossyHttp()
        self.chain = ChainDouble()
        self.node = NodeDouble(self.chain, NODE_SECRET)
        self.timeout_ms = timeout_ms
        self.block_ms = block_ms
        self._blocks: asyncio.Task[None] | None = None

    async def open(self) -> None:
        await self.running.start(self.node)
        self.start_blocks()
        self.layer = self.new_layer("archive")

    def reopen(self) -> CelestiaLayer:
        return self.new_layer("archive-again")

    def open_elsewhere(self) -> CelestiaLayer:
        return self.new_layer("archive-elsewhere", namespace=OTHER_NAMESPACE)

    def new_layer(
        self,
        archive: str,
        *,
        token: str | None = None,
        timeout_ms: int | None = None,
        namespace: Namespace = NAMESPACE,
        network: str | None = None,
        key: SigningKey = PUBLISHER,
    ) -> CelestiaLayer:
        """Open the node's layer as another coordinator, with an archive of its own."""
        return CelestiaLayer(
            self.http,
            self.clock,
            Archive(self.directory / archive, layer="celestia"),
            Publisher(key),
            rpc_url=self.running.url,
            namespace=namespace,
            token=token or mint_token(NODE_SECRET, "public", "read", "write"),
            auth_header="Authorization",
            timeout_ms=timeout_ms or self.timeout_ms,
            poll_ms=10,
            network=network,
        )

    def blob_of(self, data: bytes) -> dict[str, object]:
        """A blob of the namespace, as a block lists it."""
        return {
            "namespace": NAMESPACE_TEXT,
            "data": base64.b64encode(data).decode(),
            "commitment": "",
            "share_version": 0,
        }

    def start_blocks(self) -> None:
        """Start making blocks."""
        self._blocks = asyncio.create_task(self.node.produce_blocks(self.block_ms))

    def stop_blocks(self) -> None:
        """Stop making blocks."""
        assert self._blocks is not None
        self._blocks.cancel()

    async def close(self) -> None:
        self.stop_blocks()
        await self.layer.close()
        await self.http.close()
        await self.running.stop()

    async def prune_through(self, height: int) -> None:
        """Delete the blocks up to this one. A chain keeps its newest block, so another has to follow first."""
        while self.chain.head <= height:  # noqa: ASYNC110 - the double has no event for it
            await asyncio.sleep(self.block_ms / 1000)
        self.chain.prune(height + 1)

    async def wait_for_archive(self) -> None:
        """Wait until the archive has every height with a blob of this layer."""
        assert self.layer._archiving is not None
        await self.layer._archiving

    async def take_down(self) -> None:
        await self.running.stop()

    async def bring_up(self) -> None:
        await self.running.start(self.node)

    async def damage(self, commitment: Commitment) -> None:
        """Make the node return other bytes, and change the archive's file."""
        if self.layer._archiving is not None:  # It may have fetched the intact blob, and would restore the file.
            await self.layer._archiving
        location = await self.layer._archive.location_of(commitment)
        assert location is not None
        self.change_blob(location.height, location.mark)
        self.archive_file("archive", commitment).write_bytes(b"something else")

    def change_blob(self, height: int, mark: bytes) -> None:
        """Make the node return other bytes with the old commitment."""
        text = base64.b64encode(mark).decode()
        for ordinal, blob in enumerate(self.chain.blobs(height)):
            if blob["commitment"] == text:
                data = bytearray(base64.b64decode(blob["data"]))
                data[-1] ^= 1
                self.chain.change(height, ordinal, {**blob, "data": base64.b64encode(data).decode()})

    def archive_file(self, archive: str, commitment: Commitment) -> Path:
        return self.directory / archive / "blobs" / commitment[:2] / commitment

    async def lose_next_answer(self) -> None:
        """Let the submission land, but make no block that shows it before the put times out."""
        self.chain.fates.append(Fate.TIMES_OUT_AND_LANDS)
        self.stop_blocks()
        self.layer._timeout_ms = 300

    async def restore_answers(self) -> None:
        self.layer._timeout_ms = self.timeout_ms
        self.start_blocks()


STAGES = ["memory", "emergency", "quorum", "celestia"]


@asynccontextmanager
async def open_stage(name: str, directory: Path) -> AsyncIterator[Stage]:
    if name == "memory":
        memory = MemoryStage()
        yield memory
        await memory.layer.close()
        return
    stage = {"emergency": EmergencyStage, "quorum": QuorumStage, "celestia": CelestiaStage}[name](directory)
    await stage.open()
    try:
        yield stage
    finally:
        await stage.close()


def run_on_stage(
    kind: Callable[..., Any],
    deadline_s: float,
    directory: Path,
    scenario: Callable[[Any], Awaitable[None]],
    **settings: Any,
) -> None:
    """Run a scenario on a new stage, and close the stage."""

    async def main() -> None:
        async with asyncio.timeout(deadline_s):
            stage = kind(directory, **settings)
            await stage.open()
            try:
                await scenario(stage)
            finally:
                await stage.close()

    asyncio.run(main())


async def scan_all(layer: Layer, after: Cursor = START) -> tuple[list[bytes], Cursor]:
    """Return all blobs that a layer lists after a cursor, and the last cursor."""
    found: list[bytes] = []
    while True:
        scan = await layer.scan(after, 100)
        found += [kept.blob for kept in scan.kept]
        after = scan.after
        if scan.is_end:
            return found, after
