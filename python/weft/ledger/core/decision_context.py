"""The context of a decision: the time, random bytes, and the silent nodes.

The core reads no clock, draws no random numbers and receives no heartbeats. The writer passes these in as data, once
per command.
"""

from collections.abc import Container, Iterator
from itertools import count

import msgspec

from weft.model.ids import AttachmentId, ClusterId, NodeId, RegionId, mint_attachment_id, mint_region_id

RNG_BYTES = 16


class DecisionContext(msgspec.Struct, frozen=True, kw_only=True):
    """The time, fresh random bytes for this command alone, the unresponsive nodes, and who sent the command."""

    now_ms: int
    rng: bytes
    silent: frozenset[NodeId] = frozenset()
    actor: str | None = None

    def cluster_id(self) -> ClusterId:
        """A new cluster id."""
        return ClusterId(self.rng)

    def region_id(self, taken: Container[RegionId]) -> RegionId:
        """An unused region id. Two equal random draws are next to impossible, but must not overwrite a row."""
        return next(made for made in map(mint_region_id, self._numbers()) if made not in taken)

    def attachment_id(self, taken: Container[AttachmentId]) -> AttachmentId:
        """An unused attachment id."""
        return next(made for made in map(mint_attachment_id, self._numbers()) if made not in taken)

    def _numbers(self) -> Iterator[int]:
        first = int.from_bytes(self.rng[:8], "big")
        return ((first + step) % 2**64 for step in count())
