"""The simulated machines of availability layers: real witnesses and a test double of a Celestia node, each with its own
disk.

A witness's disk is a real file, so the real code handles a record that was interrupted by a kill. Each write takes some
time. A crash during it leaves all of it, a part, or nothing, and the put was not answered. `kept` lists the synced
blobs, and is compared with the file whenever it is opened again.
"""

import asyncio
import base64
import contextlib
import io
import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Final

from weft.api.server import Gate
from weft.ledger.availability.layer import commit_to
from weft.ledger.availability.server.blob_log import BlobLog
from weft.ledger.availability.server.blob_store import BlobStore
from weft.ledger.availability.server.service import Witness
from weft.model.signing_keys import SigningKey
from weft.runtime.telemetry import Log
from weft.testing.celestia import ChainDouble, Fate, NodeDouble, mint_token
from weft.testing.clock import ProcessClock
from weft.testing.loop import SimulatedLoop
from weft.testing.network import Network
from weft.testing.process import Process

_SYNC_S: Final = 0.002
_BLOCK_MS: Final = 400
"""Blocks are faster than on a real chain, but slower than everything else here."""
_FATES: Final = (
    Fate.TIMES_OUT_AND_LANDS,
    Fate.TIMES_OUT_AND_IS_LOST,
    Fate.WRONG_SEQUENCE,
    Fate.EVICTED,
    Fate.IN_MEMPOOL,
    Fate.DEADLINE,
)
"""The faults of submissions. A permanent refusal is not among them, because it would need an operator."""
_CHAIN_SECRET: Final = b"the simulated node's own"


class WitnessMachine:
    """A machine with a real witness; with a key it is a validator."""

    def __init__(
        self,
        loop: SimulatedLoop,
        network: Network,
        note: Callable[[str], None],
        *,
        name: str,
        directory: Path,
        seed: str,
        key: SigningKey | None = None,
    ) -> None:
        self.name = name
        self.key = key
        self.process: Process | None = None
        self.kept: set[str] = set()
        self.sync_s = _SYNC_S
        self.errors: list[str] = []
        self._rng = random.Random(f"{seed} {name} disk")
        self._clock = ProcessClock(loop, started_s=100.0)
        self._directory, self._seed = directory, seed
        self._loop, self._network, self._note = loop, network, note
        self._store: _SlowBlobStore | None = None
        self._incarnations = 0

    @property
    def url(self) -> str:
        """Its address."""
        return f"http://{self.name}"

    def start(self) -> None:
        """Start the witness with the content of its disk."""
        assert self.process is None, "it runs already"
        self._incarnations += 1
        process = Process(
            self._loop, self.name, seed=f"{self._seed} {self.name} {self._incarnations}", clock=self._clock
        )
        blobs = BlobLog(self._directory)
        if lost := [commitment for commitment in sorted(self.kept) if blobs.found(commitment) is None]:
            self.errors.append(f"{self.name} answered for {len(lost)} blobs that its disk has not: {lost[0]}")
        self.process = process
        self._store = process.context.run(_SlowBlobStore, blobs, self)
        self._store.note_kept()
        log = Log(io.StringIO(), self._clock.now_ms)
        witness = process.context.run(
            lambda: Witness(self._store, Gate(()), process, log, key=self.key, name=self.name)  # type: ignore[arg-type]
        )
        self._network.serve(self.name, process, witness.app)

    def kill(self, *, silently: bool = False) -> None:
        """End it. A running write may be on the disk completely, partly or not at all."""
        process, self.process = self.process, None
        store, self._store = self._store, None
        if process is None or store is None:
            return
        self._network.stop_serving(self.name)
        process.kill(silently=silently)
        store.crash(self._rng)
        self._note(f"{self.name} killed")

    def harm(self, rng: random.Random) -> None:
        """Make the disk slow, possibly slower than any deadline."""
        self.sync_s = rng.choice([0.2, 1.0, 4.0, 20.0])

    def mend(self) -> None:
        """Repair the disk."""
        self.sync_s = _SYNC_S

    def keeps(self, commitment: str) -> bool:
        """Whether its disk has a synced blob, also while it does not run."""
        return commitment in self.kept

    def blobs(self) -> dict[str, bytes]:
        """Everything on its disk. It must be running."""
        assert self._store is not None, "it does not run"
        return {commitment: self._store.log.read(commitment) for commitment in sorted(self.kept)}


class _SlowBlobStore(BlobStore):
    """The real blob store on a slow disk. Nothing of a write is on the disk before its time is over."""

    def __init__(self, log: BlobLog, machine: WitnessMachine) -> None:
        super().__init__(log)
        self._machine = machine
        self._at_disk = asyncio.Lock()
        self._under_way: Callable[[], object] | None = None

    async def _run[T](self, work: Callable[[], T]) -> T:
        async with self._at_disk:
            self._under_way = work
            await asyncio.sleep(self._machine.sync_s)
            self._under_way = None
            result = work()
            self.note_kept()
            return result

    def note_kept(self) -> None:
        """Record the blobs that are in the log and therefore synced, even if the client no longer waits."""
        kept = self._machine.kept
        if self.log.count > len(kept):
            entries, _ = self.log.after(0, self.log.count + 1)
            kept.update(entry.commitment for entry in entries)

    def crash(self, rng: random.Random) -> None:
        """End the process. A running write is cut off at a random byte."""
        before = self.log.size_bytes
        if self._under_way is not None:
            with contextlib.suppress(Exception):
                self._under_way()
            after = self.log.size_bytes
            if after > before:
                os.truncate(self.log.path, rng.choice([before, rng.randint(before, after), after]))
        self.log.close()


class ChainMachine:
    """A machine with the test double of a Celestia node. The chain belongs to the network and outlives the node."""

    def __init__(self, loop: SimulatedLoop, network: Network, note: Callable[[str], None], *, seed: str) -> None:
        self.name = "celestia"
        self.process: Process | None = None
        self.chain = ChainDouble()
        self.token = mint_token(_CHAIN_SECRET, "public", "read", "write")
        self.errors: list[str] = []
        self._clock = ProcessClock(loop, started_s=100.0)
        self._loop, self._network, self._note, self._seed = loop, network, note, seed
        self._node = NodeDouble(self.chain, _CHAIN_SECRET)
        self._found: dict[str, bytes] = {}
        self._read_to = 0

    @property
    def url(self) -> str:
        """Its address."""
        return f"http://{self.name}"

    def start(self) -> None:
        """Start the node."""
        assert self.process is None, "it runs already"
        self.process = process = Process(self._loop, self.name, seed=f"{self._seed} chain", clock=self._clock)
        node = NodeDouble(self.chain, _CHAIN_SECRET)
        node.latency_ms, node.status, node.is_syncing = self._node.latency_ms, self._node.status, self._node.is_syncing
        self._node = node
        process.spawn(node.produce_blocks(_BLOCK_MS), "blocks")
        self._network.serve(self.name, process, node)

    def kill(self, *, silently: bool = False) -> None:
        """End the node."""
        process, self.process = self.process, None
        if process is not None:
            self._network.stop_serving(self.name)
            process.kill(silently=silently)
            self._note(f"{self.name} killed")

    def harm(self, rng: random.Random) -> None:
        """Make the node slow, busy or unsynced, or make submissions time out that may still land."""
        node, drawn = self._node, rng.choice(["slow", "busy", "behind", "fates", "fates"])
        if drawn == "slow":
            node.latency_ms = rng.choice([500, 3_000, 20_000])
        elif drawn == "busy":
            node.status = rng.choice([429, 503])
        elif drawn == "behind":
            node.is_syncing = True
        else:
            self.chain.fates.extend(rng.choice(_FATES) for _ in range(rng.randint(1, 6)))

    def mend(self) -> None:
        """Repair the node."""
        self._node.latency_ms, self._node.status, self._node.is_syncing = 0, None, False
        self.chain.fates.clear()

    def keeps(self, commitment: str) -> bool:
        """Whether a block contains a blob."""
        self._read_on()
        return commitment in self._found

    def blobs(self) -> dict[str, bytes]:
        """Every blob in its blocks."""
        self._read_on()
        return self._found

    def _read_on(self) -> None:
        """Read the new blocks. Blobs are never removed from a block."""
        while self._read_to < self.chain.head:
            self._read_to += 1
            for blob in self.chain.blobs(self._read_to):
                data = base64.b64decode(blob["data"])
                self._found[commit_to(data)] = data
