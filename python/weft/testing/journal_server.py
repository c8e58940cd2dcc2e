"""A simulated journal server, which several coordinators use over the simulated network.

It replaces the servers of NATS or PostgreSQL. An append is synced before a client gets the answer or can read the
batch. Requests and answers may be lost, and a client without an answer does not know the outcome. The machine has its
own power supply, and a disk that loses unsynced data. The writer's pulse is only in memory, as in the real journals.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from weft.ledger.journal.batch_verification import StoredBatch, verify_run
from weft.model.batch import SealedBatch
from weft.model.digest_encoding import NO_DIGEST, Digest
from weft.model.errors import JournalFailed, WeftError
from weft.model.ids import Position
from weft.testing.clock import ProcessClock
from weft.testing.disk import Disk, SimulatedJournal
from weft.testing.loop import SimulatedLoop
from weft.testing.network import Network
from weft.testing.process import Process

JOURNAL: Final = "journal"
"""The machine's name in the network."""
_ANSWER_S_MAX: Final = 4.0
"""How long a coordinator waits for an answer; less than a request may take."""
_LOOK_S: Final = 0.1
"""How often a waiting client checks for new batches."""


class JournalServer:
    """The server's machine. Its disk outlives its process."""

    def __init__(self, loop: SimulatedLoop, network: Network, note: Callable[[str], None], *, seed: str) -> None:
        self.name = JOURNAL
        self.disk = Disk(random.Random(f"{seed} journal disk"))
        self.process: Process | None = None
        self.errors: list[str] = []
        self.sign = b""
        self.note_kept = b""
        """The note beside the log, synced before the request is answered."""
        self._clock = ProcessClock(loop, started_s=50.0)
        self._loop, self._network, self._note, self._seed = loop, network, note, seed
        self._appending = asyncio.Lock()

    def start(self) -> None:
        """Start the server with the content of its disk."""
        assert self.process is None, "it runs already"
        self.process = Process(self._loop, self.name, seed=f"{self._seed} journal", clock=self._clock)
        self._appending = asyncio.Lock()
        self.sign = b""

    def kill(self, *, silently: bool = False) -> None:
        """End it like SIGKILL; with `silently` like a power cut, which loses unsynced data."""
        process, self.process = self.process, None
        if process is None:
            return
        process.kill(silently=silently)
        lost = self.disk.crash() if silently else 0
        self.disk.synced_count = len(self.disk.rows)
        self._note(f"{self.name} killed, {lost} batches lost")

    def harm(self, rng: random.Random) -> None:
        """Make the disk slow, or make appends fail with an unknown outcome."""
        if rng.random() < 0.5:
            self.disk.sync_s = rng.choice([0.05, 0.5, 2.0, 8.0])
        else:
            self.disk.refuses.rng = rng.choice([0.2, 0.5, 1.0])

    def mend(self) -> None:
        """Repair the disk."""
        self.disk.sync_s = 0.001
        self.disk.refuses.mend()

    def rows(self) -> list[StoredBatch]:
        """The synced batches."""
        return self.disk.rows[: self.disk.synced_count]

    async def ask(self, source: Process, work: Callable[[], Awaitable[Any]]) -> Any:
        """Run a request on the server. Raises `JournalFailed` without an answer, and the request's own errors."""
        network, there, back = self._network, (source.name, self.name), (self.name, source.name)
        answer: asyncio.Future[tuple[Any, WeftError | None]] = self._loop.create_future()

        async def serve() -> None:
            try:
                said: tuple[Any, WeftError | None] = (await work(), None)
            except WeftError as error:
                said = (None, error)
            network.after(network.delay_s(), deliver, said)

        def arrive() -> None:
            if not network.carries(*there):
                return
            if self.process is None:
                gone = JournalFailed("no server listens at the journal's address", path=self.name)
                network.after(network.delay_s(), deliver, (None, gone))
            else:
                self.process.spawn(serve(), "journal")

        def deliver(said: tuple[Any, WeftError | None]) -> None:
            if network.carries(*back) and not network.loses() and not answer.done():
                answer.set_result(said)

        if not network.loses():
            network.after(network.delay_s(), arrive)
        try:
            async with asyncio.timeout(_ANSWER_S_MAX):
                result, error = await answer
        except TimeoutError:
            raise JournalFailed(f"the journal did not answer in {_ANSWER_S_MAX:.0f} s", path=self.name) from None
        finally:
            answer.cancel()
        if error is not None:
            raise error
        return result

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch and sync it; one at a time."""
        async with self._appending:
            await self.disk.append(sealed, expected_position)


class SharedDiskJournal(SimulatedJournal):
    """The shared journal on a `JournalServer`, for one run of a coordinator."""

    def __init__(self, server: JournalServer, process: Process) -> None:
        super().__init__()
        self._server = server
        self._process = process

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch after `expected_position`."""
        self._check_open()
        await self._server.ask(self._process, lambda: self._server.append(sealed, expected_position))

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        """The batches after a position."""
        rows: list[StoredBatch] = await self._ask(self._server.rows)
        parent = Digest(rows[after - 1].digest) if 0 < after <= len(rows) else NO_DIGEST
        return verify_run(rows[after : after + count_max], after, parent, "the simulated journal")

    async def oldest(self) -> Position:
        """The position of the oldest batch."""
        return Position(1 if await self._ask(self._server.rows) else 0)

    async def tail(self) -> Position:
        """The position of the last batch."""
        return Position(len(await self._ask(self._server.rows)))

    async def wait(self, after: Position, ms_max: int) -> None:
        """Return when there may be a batch after a position, or after the timeout."""
        self._check_open()
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + ms_max / 1_000
        while (left_s := ends_s - loop.time()) > 0 and not self._hears_of(after):  # noqa: ASYNC110 — a cut link wakes no waiter.
            await asyncio.sleep(min(_LOOK_S, left_s))

    async def pulse(self, sign: bytes) -> None:
        """Store the writer's heartbeat."""
        await self._ask(lambda: setattr(self._server, "sign", sign))

    async def last_pulse(self) -> bytes:
        """The last heartbeat."""
        sign: bytes = await self._ask(lambda: self._server.sign)
        return sign

    async def note(self, text: bytes) -> None:
        """Store a note."""
        await self._ask(lambda: setattr(self._server, "note_kept", text))

    async def last_note(self) -> bytes:
        """The last note."""
        text: bytes = await self._ask(lambda: self._server.note_kept)
        return text

    def _hears_of(self, after: Position) -> bool:
        network = self._server._network
        return (
            self._server.process is not None
            and self._server.disk.synced_count > after
            and network.carries(self._server.name, self._process.name)
        )

    async def _ask(self, look: Callable[[], Any]) -> Any:
        self._check_open()

        async def work() -> Any:
            return look()

        return await self._server.ask(self._process, work)
