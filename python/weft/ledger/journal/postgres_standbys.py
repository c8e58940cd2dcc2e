"""Tracks appends that PostgreSQL has committed, but that its synchronous standbys may lack.

The server commits locally, and then waits for the standbys. If that wait is cancelled, it reports success with a
warning. If the session or the server ends, the batch is visible to the next session. Either way a promotion would lose
the batch. The standbys receive commits in order, so a later commit that has waited for them confirms it.
"""

from typing import Any, Final

from weft.model.ids import Position

_WAITING: Final = "SyncRepWaitForLSN"
"""The server's function that warns of a cancelled wait. The warning has no code of its own, and is translated."""
_CANCELLED: Final = "synchronous replication"
"""In the English warning, in case a proxy leaves out the function."""


class CancelledWaits:
    """Counts the warnings of cancelled waits on the connections that listen with it."""

    def __init__(self) -> None:
        self.count = 0

    def __call__(self, _connection: object, notice: Any) -> None:
        self.count += notice.server_source_function == _WAITING or _CANCELLED in notice.message


class Unconfirmed:
    """The positions of appends whose commit was not confirmed."""

    def __init__(self) -> None:
        self._first: Position | None = None
        self._last = Position(0)

    def add(self, position: Position) -> None:
        """Note an append that has failed, or whose wait was cancelled."""
        self._first, self._last = min(position, self._first or position), max(position, self._last)

    def includes_any_until(self, position: Position) -> bool:
        """Whether a batch up to this position may be missing on the standbys."""
        return self._first is not None and self._first <= position

    def confirm(self, position: Position) -> None:
        """Note a confirmed commit that began when the log had reached this position."""
        if self.includes_any_until(position):
            self._first = Position(position + 1) if position < self._last else None
