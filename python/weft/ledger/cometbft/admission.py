"""Decides which members may connect to CometBFT.

It leaves block sync only when no peer announces a later block, and does not ban one that announces blocks without
sending them. So after a stalled sync, it is restarted with one peer at a time, until it votes.
"""

from collections.abc import Collection
from typing import Final

STALL_S: Final = 20.0
"""CometBFT itself drops a peer that sends no block for 15 s."""


class Admission:
    """Contains the node ids that may connect now, which are normally all of `others`."""

    def __init__(self, others: Collection[str]) -> None:
        self._others = others
        self._only: str | None = None
        self._untried: list[str] = []
        self._height = 0
        self._progressed_s: float | None = None

    def __contains__(self, node_id: object) -> bool:
        return node_id in self._others and self._only in (None, node_id)

    def end_sync(self) -> None:
        """Admit all again."""
        self._only, self._untried, self._progressed_s = None, [], None

    def needs_restart(self, height: int, connected: Collection[str], now_s: float) -> bool:
        """Note the progress of a sync. If it has stalled, admit the next peer, or all after the last."""
        if self._progressed_s is None or height != self._height or (self._only is None and not connected):
            self._height, self._progressed_s = height, now_s
        if now_s - self._progressed_s < STALL_S:
            return False
        if self._only is None:
            self._untried = sorted(connected)
        self._only, self._progressed_s = self._untried.pop() if self._untried else None, None
        return True
