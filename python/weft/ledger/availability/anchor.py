"""The anchor of a rotated key: the first snapshot in the layers that is signed with it.

A rebuild trusts only the current key, so later batches are useless without that snapshot. Writes wait for it.
"""

from typing import Final

from weft.ledger.availability.notes import Notes
from weft.model.ids import Position
from weft.model.signing_keys import SigningKey

ANCHOR_NOTE: Final = "anchor"


class Anchor:
    """Remembers for which key this coordinator has stored one."""

    def __init__(self, notes: Notes, key: SigningKey) -> None:
        self._notes, self._key = notes, key

    @property
    def is_missing(self) -> bool:
        """Whether the layers may lack it."""
        return self._key.is_rotated and not self._notes.get(ANCHOR_NOTE).startswith(self._key.public.hex())

    @property
    def position(self) -> Position:
        """Batches up to here may be signed with an earlier key. Raises `PendingFailed`."""
        return Position(self._notes.count_in(ANCHOR_NOTE, self._notes.get(ANCHOR_NOTE).partition(" ")[2]))

    async def record(self, public: bytes, position: Position) -> None:
        """Note that the layers have the state at a position under this key. Raises `PendingFailed`."""
        await self._notes.put({ANCHOR_NOTE: f"{public.hex()} {position}"})
