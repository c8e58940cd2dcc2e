"""Makes simulated hosts the members of a chain, over the fake CometBFT."""

import shutil
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from weft.coordinator.chain.backend import ChainPorts
from weft.coordinator.chain.blocks import Head
from weft.coordinator.chain.cache import ChainCache
from weft.coordinator.writer.deciding import PUBLISHER
from weft.ledger.core.replay import follow
from weft.ledger.core.snapshot import describe, snapshot_bytes
from weft.ledger.core.state import State
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.batch_verification import StoredBatch
from weft.model.batch import Batch, Entry, SealedBatch, seal, unseal
from weft.model.chain import Chain, ChainMember
from weft.model.constants import LedgerPolicy
from weft.model.digest_encoding import NO_DIGEST
from weft.model.events import LedgerOpened
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.telemetry import Log
from weft.testing.coordinator_machine import SECRET, Host
from weft.testing.fake_cometbft import FakeCometBft, FakeNetwork
from weft.testing.lying_member import Lie, LyingCometBft
from weft.testing.network import Network, SimulatedHttp
from weft.testing.process import Process


def member_key(number: int) -> SigningKey:
    """The key of a simulated member."""
    return SigningKey(bytes([number + 1]) * 32, Domain.CHAIN)


def founding_batch() -> SealedBatch:
    """The log with which a simulated chain begins."""
    cluster_id = ClusterId(bytes(range(16)))
    opened = Entry(sequence=1, cause="open", event=LedgerOpened(cluster_id=cluster_id, policy=LedgerPolicy()))
    where: dict[str, Any] = {"term": 0, "position": 1, "parent": NO_DIGEST, "at_ms": 0}
    return seal(Batch(cluster_id=cluster_id, publisher=PUBLISHER, entries=(opened,), **where))


def new_chain(addresses: Sequence[str]) -> Chain:
    """A chain of members with these URLs and the keys of `member_key`."""
    state = State()
    state.merge(follow(state, founding_batch()))
    members = (ChainMember(key=member_key(number).public.hex(), address=url) for number, url in enumerate(addresses))
    snapshot = snapshot_bytes(describe(state))
    return Chain(founded_ms=0, is_encrypted=False, members=tuple(members), position=Position(1), snapshot=snapshot)


class SimulatedChain:
    """The chain of `hosts`, whose disks are in `directory`. `lies` says how each member misbehaves now."""

    def __init__(self, hosts: Sequence[Host], network: Network, directory: Path) -> None:
        self.chain = new_chain([f"http://{host.hostname}" for host in hosts])
        self.consensus = FakeNetwork(len(hosts), self._links)
        self.lies: dict[int, Lie] = {}
        self._hosts, self._network, self._directory = hosts, network, directory
        self._journals: dict[int, MemoryJournal] = {}
        self._rows, self._blocks_read = [_row(founding_batch())], 0
        for number, host in enumerate(hosts):
            host.open_chain = partial(self._open, number)

    def rows(self) -> list[StoredBatch]:
        """The log in the committed blocks."""
        for block in filter(None, self.consensus.blocks[self._blocks_read :]):
            if body := msgspec.msgpack.decode(block[0], type=Head).batch:
                self._rows.append(_row(unseal(body, Position(len(self._rows) + 1))))
        self._blocks_read = len(self.consensus.blocks)
        return self._rows

    def wipe(self, number: int) -> None:
        """Erase the disk of a member that does not run, except for its key."""
        assert self._hosts[number].process is None, "it is stopped first"
        shutil.rmtree(self._folder(number), ignore_errors=True)
        self.consensus.stored[number] = 0

    def _folder(self, number: int) -> Path:
        return self._directory / f"member-{number}"

    def _links(self, one: int, other: int) -> bool:
        first, second = self._hosts[one], self._hosts[other]
        if any(host.process is None or host.process.paused for host in (first, second)):
            return False
        return self._network.carries(first.hostname, second.hostname) and self._network.carries(
            second.hostname, first.hostname
        )

    async def _open(self, number: int, process: Process, log: Log) -> ChainPorts:
        folder, key = self._folder(number), member_key(number)
        publisher = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
        cache = ChainCache(self.chain, folder / "cache", folder / "checkpoint", key, publisher)
        return ChainPorts(
            chain=self.chain,
            key=key,
            cometbft=LyingCometBft(FakeCometBft(self.consensus, number), lambda: self.lies.get(number)),
            cache=cache,
            cached=await cache.open(partial(self._open_journal, number), log),
            connect=lambda url: SimulatedHttp(self._network, process, url.removeprefix("http://")),
        )

    def _open_journal(self, number: int, folder: Path) -> MemoryJournal:
        """A journal in memory that lasts as long as its folder."""
        if not (marker := folder / "journal").exists():
            marker.touch()
            self._journals[number] = MemoryJournal()
        self._journals[number]._closed = False
        return self._journals[number]


def _row(sealed: SealedBatch) -> StoredBatch:
    return StoredBatch(sealed.batch.position, sealed.batch.parent, sealed.digest, sealed.body)
