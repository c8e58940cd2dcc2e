"""Finds the fraction of wall time in which a job is stalled on memory, and the `--local` that would avoid it."""

from typing import Final

from weft.model.sizes import format_size

WINDOW_S: Final = 30.0
"""How long a job may be stalled for a large part of the time before `weft run` says so."""
STALLED_PART_MIN: Final = 1 / 3
"""The pager does not see how long a fault waits to be read, or its thread for a CPU. So jobs that run ten times slower
than natively have measured as little as 40%."""
_RECENT_S: Final = 5.0
"""The window of `weft top`, which is updated that often."""
_MIB: Final = 1 << 20
# Paging begins a little below the limit, and a program that runs faster holds more of what it has just freed.
_HEADROOM_PART: Final = 4
_HEADROOM_BYTES_MIN: Final = 16 * _MIB


class Stalls:
    """The stalls of one job. Times are in seconds, from any monotonic clock."""

    def __init__(self, began_s: float) -> None:
        self._began_s = self._window_s = self._recent_s = began_s
        self._stalled_s = self._window_stalled_s = self._recent_stalled_s = 0.0
        self.recent = 0.0
        """The stalled fraction of the last few seconds."""

    def note(self, stalled_s: float, now_s: float) -> float:
        """Take how long it was stalled since it began. Returns the stalled part of a window that ends now, else 0."""
        self._stalled_s = stalled_s
        if now_s - self._recent_s >= _RECENT_S:
            self.recent = min(1.0, max(0.0, (stalled_s - self._recent_stalled_s) / (now_s - self._recent_s)))
            self._recent_s, self._recent_stalled_s = now_s, stalled_s
        length_s = now_s - self._window_s
        if length_s < WINDOW_S:
            return 0.0
        part = (stalled_s - self._window_stalled_s) / length_s
        self._window_s, self._window_stalled_s = now_s, stalled_s
        return part

    def whole(self, now_s: float) -> tuple[float, float]:
        """Its wall time, and the stalled part of that."""
        length_s = now_s - self._began_s
        return length_s, self._stalled_s / length_s if length_s > 0 else 0.0


def describe_stalls(name: str, part: float, time: str, peak_bytes: int, free_bytes: int, may_grow: bool = False) -> str:
    """The advice for `--local`. A job is stalled while at least one of its threads waits for memory."""
    peak, kept = ("peak so far is", "that much") if may_grow else ("peak was", "all of it")
    sentence = (
        f"{name} was stalled on memory for {min(part, 1.0):.0%} of {time}. The job's {peak} "
        f"{format_size(peak_bytes)}, and `--local {fitting_mib(peak_bytes)}MiB` would keep {kept} local"
    )
    return (
        sentence
        if peak_bytes <= free_bytes
        else f"{sentence}, but this machine or cgroup has {format_size(free_bytes)} free"
    )


def fitting_mib(peak_bytes: int) -> int:
    """The `--local` at which a job with this peak is not paged."""
    return -(-(peak_bytes + max(peak_bytes // _HEADROOM_PART, _HEADROOM_BYTES_MIN)) // _MIB)
