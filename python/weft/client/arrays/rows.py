"""What a handle knows of its array's rows: how many there are, and which are lost.

`docs/internals/decisions/0052-arrays-grow-through-the-log.md` has the protocol.
"""

from contextlib import suppress
from typing import NamedTuple

from weft.api.arrays import ArrayGrant
from weft.client.arrays.pinned_link import PinnedLink
from weft.client.regions.array_link import ArrayLink
from weft.model.array import ArrayDescription
from weft.model.array_rows import NO_HISTORY, RowHistory
from weft.model.errors import WeftError


class Rows(NamedTuple):
    """An array's shape at some time. Its `link` raises `Reshaped` instead of going on after a cut."""

    shape: tuple[int, ...]
    history: RowHistory
    link: PinnedLink
    granted: ArrayGrant | None

    @property
    def may_grow_unnoticed(self) -> bool:
        """Otherwise, lenders refuse the next operation after any change of the length."""
        return self.history.cut_count > 0 and self.link.length is None


class RowTracker:
    """Threads may share it. Where they race, one only has to ask again."""

    def __init__(self, link: ArrayLink, description: ArrayDescription) -> None:
        self._link = link
        # If the array was ever cut, the first grant shows that.
        self._rows = Rows(description.shape, NO_HISTORY, PinnedLink(link, 0, None), None)

    @property
    def known(self) -> Rows:
        """As of the last operation. This asks no one."""
        granted = self._link.granted
        return self._rows if granted is None or granted is self._rows.granted else self.learn(granted, 0)

    def current(self) -> Rows:
        """With every change that has returned. This asks lenders, and the coordinator only if they cannot tell."""
        return self.learn(*self._link.ask_length())

    def latest(self) -> Rows:
        """As `current`, but as `known` if the array is deleted or out of reach."""
        with suppress(WeftError):
            return self.learn(*self._link.ask_length(waits_out=False))
        return self.known

    def confirmed(self) -> Rows:
        """The length for an operation on all rows. A sealed array needs neither the coordinator nor all replicas."""
        return self.latest() if self.known.link.length else self.current()

    def refreshed(self) -> Rows:
        """As the coordinator has it."""
        return self.learn(self._link.refresh(), 0)

    def learn(self, granted: ArrayGrant, at_least: int) -> Rows:
        """Take in a grant, and a length that the array has reached since that grant's last cut."""
        rows = self._rows
        if granted is not rows.granted:
            assert granted.region.array is not None, "it is an array"
            shape, history = granted.region.array.shape, granted.rows or NO_HISTORY
            # No one asks the lenders of a sealed array, so a longer one must end the operation.
            length = granted.region.array.rows if granted.region.sealed else None
            rows = Rows(shape, history, PinnedLink(self._link, history.cut_count, length), granted)
        if rows.shape and at_least > rows.shape[0]:
            rows = rows._replace(shape=(at_least, *rows.shape[1:]))
        self._rows = rows
        return rows

    def update(self, rows: Rows, history: RowHistory) -> None:
        """Record a change that this handle has reported, unless it has learned of a later state meanwhile."""
        if self._rows is rows:
            self._rows = rows._replace(history=history)
