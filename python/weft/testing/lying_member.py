"""A malicious member of a chain. `python -m weft.testing.lying_member FILE FLAGS...` runs it as a coordinator.

While FILE contains the name of a `Lie`, the member proposes such blocks, and votes for whatever others propose.
"""

import sys
from collections.abc import Callable, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from weft.coordinator import __main__ as coordinator
from weft.coordinator.chain import directory
from weft.coordinator.chain.application import ChainApplication
from weft.coordinator.chain.blocks import Head
from weft.coordinator.chain.requests import Request, Submitted, open_request, sign_request
from weft.ledger.cometbft.interface import Application, CometBft
from weft.ledger.cometbft.process import CometBftProcess
from weft.model.batch import Batch, Entry
from weft.model.commands import RegisterObject
from weft.model.digest_encoding import canonical_bytes
from weft.model.events import ObjectRegistered
from weft.model.object import ObjectHash

FORGED: Final = ObjectHash("forged")
"""The object that a lie registers."""
FORGED_BYTES: Final = 666
"""Its size, and the size that an altered event gets."""


class Lie(StrEnum):
    """What is wrong with a proposal."""

    INVENT_EVENT = "invent-event"
    ALTER_EVENT = "alter-event"
    FORGE_REQUEST = "forge-request"
    REPEAT_REQUEST = "repeat-request"
    OMIT_REQUESTS = "omit-requests"
    CLOCK_AHEAD = "clock-ahead"


class LyingCometBft:
    """A CometBFT whose application lies while `lie` returns one."""

    def __init__(self, cometbft: CometBft, lie: Callable[[], Lie | None]) -> None:
        self._cometbft, self._lie = cometbft, lie
        self.broadcast = cometbft.broadcast

    @property
    def peer_count(self) -> int:
        """As `CometBft.peer_count`."""
        return self._cometbft.peer_count

    @property
    def is_syncing(self) -> bool:
        """As `CometBft.is_syncing`."""
        return self._cometbft.is_syncing

    @property
    def has_failed(self) -> bool:
        """As `CometBft.has_failed`."""
        return self._cometbft.has_failed

    async def run(self, application: Application) -> None:
        """As `CometBft.run`."""
        assert isinstance(application, ChainApplication)
        await self._cometbft.run(_Liar(application, self._lie))


class _Liar:
    def __init__(self, honest: ChainApplication, lie: Callable[[], Lie | None]) -> None:
        self._honest, self._lie = honest, lie
        self._committed: Sequence[bytes] = ()
        self.resume, self.admit, self.keep, self.blame = honest.resume, honest.admit, honest.keep, honest.blame

    @property
    def height(self) -> int:
        return self._honest.height

    def propose(self, waiting: Sequence[bytes]) -> Sequence[bytes]:
        block = self._honest.propose(waiting)
        if (lie := self._lie()) is None or not block:
            return block
        self._honest._log.warning("proposing a false block", lie=lie)
        head, transactions = msgspec.msgpack.decode(block[0], type=Head), list(block[1:])
        match lie:
            case Lie.INVENT_EVENT | Lie.ALTER_EVENT:
                return [canonical_bytes(replace(head, batch=_falsify(head.batch, lie))), *transactions]
            case Lie.FORGE_REQUEST:
                return self._decide_trustingly([self._forge()], head.marks.at_ms)
            case Lie.REPEAT_REQUEST:
                return self._decide_trustingly(self._committed or transactions * 2, head.marks.at_ms)
            case Lie.CLOCK_AHEAD:
                return self._decide_trustingly(transactions, head.marks.at_ms + 3_600_000)
            case Lie.OMIT_REQUESTS:
                return []

    def accepts(self, block: Sequence[bytes]) -> bool:
        return self._lie() is not None or self._honest.accepts(block)

    async def commit(self, block: Sequence[bytes]) -> None:
        self._committed = block[1:] or self._committed
        await self._honest.commit(block)

    def _decide_trustingly(self, transactions: Sequence[bytes], at_ms: int) -> list[bytes]:
        """A block whose events do follow from its requests."""
        requests = [msgspec.msgpack.decode(transaction[64:], type=Request) for transaction in transactions]
        return [self._honest._decide(requests, at_ms).head, *transactions]

    def _forge(self) -> bytes:
        """A request in the next member's name, signed with this member's key."""
        backend, chain = self._honest._backend, self._honest._chain
        victim = (backend.member + 1) % len(chain.members)
        command = RegisterObject(object_hash=FORGED, size_bytes=FORGED_BYTES, replicas_wanted=1)
        request = Request(
            chain=chain.chain_id,
            member=victim,
            number=backend.marks.members[victim].number + 1,
            reign=backend.marks.reign,
            process="forged",
            commands=(Submitted("forged", False, None, canonical_bytes(command)),),
        )
        transaction = sign_request(request, backend._ports.key)
        assert open_request(transaction, chain) is None
        return transaction


def _falsify(body: bytes, lie: Lie) -> bytes:
    if not body:
        return body
    batch = msgspec.msgpack.decode(body, type=Batch)
    *earlier, last = batch.entries
    if lie is Lie.ALTER_EVENT and isinstance(last.event, ObjectRegistered):
        entries = (*earlier, replace(last, event=replace(last.event, size_bytes=FORGED_BYTES)))
    else:
        invented = ObjectRegistered(object_hash=FORGED, size_bytes=FORGED_BYTES, replicas_wanted=1, at_ms=batch.at_ms)
        entries = (*batch.entries, Entry(sequence=last.sequence + 1, cause="forged", event=invented))
    return canonical_bytes(replace(batch, entries=entries))


def main(path: Path, flags: list[str]) -> int:
    """Run a coordinator whose CometBFT lies as the file says."""

    def lie() -> Lie | None:
        name = path.read_text().strip() if path.exists() else ""
        return Lie(name) if name else None

    setattr(directory, "CometBftProcess", lambda *arguments: LyingCometBft(CometBftProcess(*arguments), lie))  # noqa: B010
    return coordinator.main(flags)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2:]))
