"""Decides how much memory a node offers: what the programs of its machine leave idle. Pure functions of time.

The offer falls as soon as programs need the memory. If it falls below what the node holds, the coordinator moves the
difference to machines with space. Until then that memory is on the disk (`rust/transport/src/lender/spilling.rs`).

The offer rises only to what has been idle for a while. That while doubles each time that the node has to give memory
back, so a machine whose owner needs it again and again lends only what the owner never needs.
"""

from collections import deque
from typing import Final

from msgspec import Struct

from weft.model.stripes import STRIPE_BYTES

_RESERVE_PART: Final = 32
"""The part of all memory that stays available. `spilling.rs` has the same."""
_RESERVE_MIN: Final = 16 << 20
_RESERVE_MAX: Final = 256 << 20
"""Less than a container has beside what its node lends, so a full node does not give back what only it uses."""
_STALLED_MAX: Final = 0.1
_STALLED_PART: Final = 8
"""If programs wait for memory for more of their time than the first, this part of all memory stays available. The
kernel counts cached files as available, also those that programs read all the time."""
_STEPS: Final = 64
"""The offer changes in steps of this part of all memory, because each change is an event in the log."""
_WAIT_FIRST_S: Final = 10.0
_WAIT_LONGEST_S: Final = 600.0
_CALM_S: Final = 3_600.0
"""After so long without giving memory back, a machine is as good as any other."""
_AWAKE_S: Final = 16 * 3_600.0
"""The same after it has slept: longer than a working day. The clock stands still while it sleeps."""
_MOVE_S: Final = 10.0
"""How long extents may take to move away. A node that cannot spill expects programs to grow on for this long."""
_GROWTH_S: Final = 2.0
"""The time over which their growth is measured."""
_BATTERY_LOW: Final = 0.15
"""Desktops put a laptop to sleep at 2 to 5 % of its charge."""


class MemoryReading(Struct, frozen=True, kw_only=True):
    """The memory of a machine, or of its container if that has less.

    `lent_bytes` is the memory that extents and caches take, and that is not part of `available_bytes`. `stalled` is the
    share of the last ten seconds in which a program waited for memory. `battery` is the share of the charge that is
    left; None unless the machine runs on its battery. `cap_bytes` is the most that local programs let the node lend.
    """

    total_bytes: int
    available_bytes: int
    lent_bytes: int = 0
    stalled: float = 0.0
    battery: float | None = None
    cap_bytes: int | None = None


def automatic_share(total_bytes: int) -> int:
    """The most that a node lends with `--lend auto`, in whole stripes. An eighth stays for cached files."""
    return total_bytes * 7 // 8 // STRIPE_BYTES * STRIPE_BYTES


class MemoryOffer:
    """What a node offers of the `lend_bytes` that it may lend at most.

    `given_back_bytes` sums up what its extents lost to the machine's programs. While `is_avoided` is set, the
    coordinator uses this node only for what does not fit on others.
    """

    def __init__(self, lend_bytes: int) -> None:
        self.offered_bytes = lend_bytes
        self.given_back_bytes = 0
        self.is_avoided = False
        self._lend_bytes = lend_bytes
        self._wait_s = _WAIT_FIRST_S
        self._gave_back_at_s = float("-inf")
        self._slept_at_s = float("-inf")
        self._has_risen = True
        self._higher: tuple[float, int] | None = None
        """Since when more could have been offered, and the least that it has been since."""
        self._idle: deque[tuple[float, int]] = deque()

    def update(self, reading: MemoryReading, held_bytes: int, now_s: float, *, can_spill: bool = True) -> int:
        """Take in a reading, and return what the node offers now. `held_bytes` is the size of its extents."""
        idle_bytes = reading.available_bytes + reading.lent_bytes
        growth_bytes = self._expected_growth(idle_bytes, now_s)
        if not can_spill:
            idle_bytes -= growth_bytes
        if reading.battery is not None and reading.battery <= _BATTERY_LOW:
            idle_bytes = 0
        reserve_bytes = min(max(reading.total_bytes // _RESERVE_PART, _RESERVE_MIN), _RESERVE_MAX)
        space_bytes = idle_bytes - reserve_bytes
        if reading.stalled > _STALLED_MAX:
            space_bytes -= reading.total_bytes // _STALLED_PART
        # With the reserve once more, or the offer would fall again as soon as a program takes a little.
        step_bytes = max(1, reading.total_bytes // _STEPS // STRIPE_BYTES) * STRIPE_BYTES
        fitting_bytes = max(0, space_bytes - reserve_bytes)
        fitting_bytes = (
            self._lend_bytes if fitting_bytes >= self._lend_bytes else fitting_bytes // step_bytes * step_bytes
        )
        if self.offered_bytes > min(max(0, space_bytes), self._lend_bytes):
            self._fall(fitting_bytes, held_bytes, now_s)
        else:
            self._rise(fitting_bytes, now_s)
        is_steady = now_s - self._gave_back_at_s >= _CALM_S and now_s - self._slept_at_s >= _AWAKE_S
        self.is_avoided = reading.battery is not None or not is_steady
        return self.offered_bytes

    def set_most(self, lend_bytes: int) -> None:
        """Change the most that the node may lend. `update` then follows it."""
        self._lend_bytes = lend_bytes

    def note_sleep(self, now_s: float) -> None:
        """Note that the machine sleeps, and so will again."""
        self._slept_at_s = now_s

    def _expected_growth(self, idle_bytes: int, now_s: float) -> int:
        """How much programs take while extents move away, if they go on as they did lately."""
        while self._idle and now_s - self._idle[0][0] > _GROWTH_S:
            self._idle.popleft()
        self._idle.append((now_s, idle_bytes))
        return round(max(0, self._idle[0][1] - idle_bytes) * _MOVE_S / _GROWTH_S)

    def _fall(self, fitting_bytes: int, held_bytes: int, now_s: float) -> None:
        if (lost_bytes := min(held_bytes, self.offered_bytes) - fitting_bytes) > 0:
            self.given_back_bytes += lost_bytes
            if self._has_risen:
                # A program that grows makes the offer fall many times, which counts as once.
                is_calm = now_s - self._gave_back_at_s >= _CALM_S
                self._wait_s = _WAIT_FIRST_S if is_calm else min(2 * self._wait_s, _WAIT_LONGEST_S)
            self._gave_back_at_s, self._has_risen = now_s, False
        self.offered_bytes, self._higher = fitting_bytes, None

    def _rise(self, fitting_bytes: int, now_s: float) -> None:
        if fitting_bytes <= self.offered_bytes:
            self._higher = None
            return
        since_s, least_bytes = self._higher or (now_s, fitting_bytes)
        self._higher = since_s, min(least_bytes, fitting_bytes)
        if now_s - since_s >= (self._wait_s if now_s - self._gave_back_at_s < _CALM_S else _WAIT_FIRST_S):
            self.offered_bytes, self._has_risen = self._higher[1], True
            self._higher = now_s, fitting_bytes
