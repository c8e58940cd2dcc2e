"""Records the clients' requests and answers, and compares them with a log: nothing acknowledged lost, nothing applied
twice.

A request without an acknowledgement may have been applied once or not at all; an acknowledged one was applied. Requests
are identified by their id, which the log stores as the cause of the event.
"""

import json
import threading
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from weft.ledger.availability.layer import Layer, read_through
from weft.ledger.core.replay import follow
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal.envelope import Kind, unwrap
from weft.model.batch import SealedBatch, unseal
from weft.model.ids import NodeId, Position
from weft.model.signing_keys import PublicKey


class Asked(msgspec.Struct, kw_only=True):
    """One request: when it was first sent, when its last answer came, and whether it succeeded."""

    request_id: str
    name: str
    invoked_s: float
    returned_s: float | None = None
    acknowledged: bool = False
    tries: int = 0


class History:
    """The requests of all clients."""

    def __init__(self) -> None:
        self.asked: list[Asked] = []
        self.wrong: list[str] = []
        self._lock = threading.Lock()

    def invoke(self, request_id: str, name: str, now_s: float) -> Asked:
        """Record a new request."""
        asked = Asked(request_id=request_id, name=name, invoked_s=now_s)
        with self._lock:
            self.asked.append(asked)
        return asked

    @property
    def acknowledged(self) -> list[Asked]:
        """The acknowledged requests."""
        return [asked for asked in self.asked if asked.acknowledged]

    def longest_s(self) -> float:
        """Return the longest time until an acknowledgement."""
        return max((asked.returned_s - asked.invoked_s for asked in self.acknowledged if asked.returned_s), default=0.0)

    def write(self, path: Path) -> None:
        """Write the requests to a file, one per line."""
        path.write_text("".join(json.dumps(msgspec.to_builtins(asked)) + "\n" for asked in self.asked))

    def compare(self, batches: Mapping[Position, bytes], location: str) -> tuple[list[str], str]:
        """Return the differences between the requests and a complete log, and the digest of the resulting state."""
        state, positions = State(), Counter[str]()
        wrong: list[str] = []
        for position in sorted(batches):
            sealed = unseal(batches[position], position)
            if position != state.marks.position + 1:
                return [f"{location} has nothing at position {state.marks.position + 1}"], ""
            state.merge(follow(state, sealed))
            positions.update({entry.cause.partition("~")[0] for entry in sealed.batch.entries})
        for asked in self.asked:
            count = positions[asked.request_id]
            if count > 1:
                wrong.append(f"{asked.request_id} was applied {count} times, by {location}")
            if asked.acknowledged and (count == 0 or state.nodes.get(NodeId(asked.name)) is None):
                wrong.append(f"{asked.request_id} was acknowledged and is not in {location}")
        return wrong, state_digest(state).hex()


async def batches_of(layer: Layer, key: PublicKey) -> dict[Position, bytes]:
    """Return the batches of a layer by position. Raises `AssertionError` for two different ones at one position."""
    found: dict[Position, bytes] = {}
    async for scan in read_through(layer):
        for kept in scan.kept:
            envelope = unwrap(kept.blob, [key])
            if envelope.kind is Kind.BATCH:
                first = found.setdefault(Position(envelope.sequence), envelope.payload)
                assert first == envelope.payload, f"{layer.name} has two batches for position {envelope.sequence}"
    return found


def by_position(run: Iterable[SealedBatch]) -> dict[Position, bytes]:
    """Return the batches of a journal, by their positions."""
    return {sealed.batch.position: sealed.body for sealed in run}
