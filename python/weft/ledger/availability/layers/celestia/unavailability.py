"""Decides when Celestia counts as unavailable although its node answers: it includes none of Weft's blobs."""

from typing import Final, NamedTuple

from weft.model.errors import LayerFailed, LayerRefused
from weft.runtime.interfaces import Clock

CELESTIA_STUCK_MS: Final = 60_000
"""Two writes that time out, or ten blocks. After that, the chain counts as not including Weft's transactions."""


class FailedPut(NamedTuple):
    """The last put that failed, since when puts fail, whether the node refuses blobs, and the reason."""

    blob: bytes
    since_ms: int
    is_refused: bool
    reason: str


class FailedPuts:
    """The puts that have failed since the last one that worked."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.last: FailedPut | None = None

    def note(self, blob: bytes, error: LayerFailed) -> None:
        """Note that a put has failed."""
        since_ms = self.last.since_ms if self.last is not None else self._clock.monotonic_ms()
        self.last = FailedPut(blob, since_ms, isinstance(error, LayerRefused), error.message)

    def arrived(self, blob: bytes) -> None:
        """Note that a blob is on the chain. If its put seemed to fail, it has arrived after all."""
        if self.last is not None and self.last.blob == blob:
            self.last = None

    def clear(self) -> None:
        """Note that a put has worked."""
        self.last = None

    @property
    def make_unavailable(self) -> bool:
        """Whether puts fail for so long that others should take them, or the node refuses blobs."""
        if self.last is None:
            return False
        return self.last.is_refused or self._clock.monotonic_ms() - self.last.since_ms >= CELESTIA_STUCK_MS
