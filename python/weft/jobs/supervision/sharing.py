"""Negotiates a job's limit with the other jobs in its cgroups."""

import time
from collections import deque
from contextlib import suppress
from typing import Final

from weft.dataplane.cgroups import Cgroup, find_limiting_cgroups
from weft.jobs.claim_board import Claim, ClaimBoard
from weft.jobs.sizes import Sizes, largest_local_bytes
from weft.jobs.supervision.shares import is_release_due, plan_limit, plan_want

PAUSE_S: Final = 0.05
"""Between two calls of `Sharing.update`."""
_RELEASE_S: Final = 5.0
"""How long a new job waits for its share. The others may be stopped, or unable to evict."""
_YOUNG_S: Final = 2.0
"""For this long, a job's size says nothing about its needs."""
_SMOOTHED_S: Final = 1.0
"""The claims are older than the cgroup's usage, so one measurement is wrong while a job grows or shrinks."""


class _Pool:
    """The memory that one cgroup has for the `--local` of all its jobs. Raises OSError."""

    def __init__(self, cgroup: Cgroup) -> None:
        self.board = ClaimBoard(cgroup.folder)
        self._cgroup = cgroup
        self._samples = deque[tuple[float, int]]()

    def measure(self, claims: list[Claim], *, is_smoothed: bool) -> int:
        """Its size, given the claims of all jobs."""
        memory, now_s = self._cgroup.measure(), time.monotonic()
        usable_bytes = min(memory.total_bytes, memory.available_bytes + sum(claim.held_bytes for claim in claims))
        while self._samples and (not is_smoothed or self._samples[0][0] < now_s - _SMOOTHED_S):
            self._samples.popleft()
        self._samples.append((now_s, largest_local_bytes(usable_bytes)))
        # The lower median. Importing `statistics` would delay every job.
        sizes_bytes = sorted(size_bytes for _, size_bytes in self._samples)
        return sizes_bytes[(len(sizes_bytes) - 1) // 2]


class Sharing:
    """One job's part in the negotiation. It is alone until `join` is called. Not thread-safe."""

    def __init__(self, sizes: Sizes) -> None:
        self.limit_bytes = sizes.local_bytes
        """What takes the place of `--local`."""
        self.is_alone = True
        self._sizes, self._pools = sizes, list[_Pool]()
        self._has_shared = False
        self._joined_s = time.monotonic()

    @property
    def has_cgroup(self) -> bool:
        """Whether there is a limit that other jobs could share."""
        return bool(self._pools)

    def join(self) -> None:
        """Claim a share, and wait until the other jobs have released it."""
        for cgroup in find_limiting_cgroups():
            with suppress(OSError):
                self._pools.append(_Pool(cgroup))
        ends_s = time.monotonic() + _RELEASE_S
        while self._negotiate(0, self._sizes.local_bytes, is_joining=True) and time.monotonic() < ends_s:
            time.sleep(PAUSE_S)
        self._joined_s = time.monotonic()

    def update(self, held_bytes: int, evicted_bytes: int) -> None:
        """Tell the others about this job's memory, and adapt `limit_bytes` to theirs."""
        wanted_bytes = max(self._sizes.local_bytes, self.limit_bytes)
        if time.monotonic() > self._joined_s + _YOUNG_S:
            wanted_bytes = plan_want(wanted_bytes, held_bytes + evicted_bytes)
        self._negotiate(held_bytes, wanted_bytes, is_joining=False)

    def close(self) -> None:
        """Leave this job's share to the others."""
        while self._pools:
            self._pools.pop().board.close()

    def _negotiate(self, held_bytes: int, wanted_bytes: int, *, is_joining: bool) -> bool:
        """Returns whether another job has yet to release memory."""
        is_flexible = self._sizes.is_default
        own = Claim(
            held_bytes, wanted_bytes, max(held_bytes, self.limit_bytes if is_flexible else wanted_bytes), is_flexible
        )
        limits, is_due, is_alone = list[int](), False, True
        for pool in self._pools:
            # Without locks on cgroups, as in some sandboxes, the budget still follows the free memory.
            with suppress(OSError):
                pool.board.post(own)
                others = pool.board.read_others() if is_flexible or is_joining else []
                if others or self._has_shared:
                    pool_bytes = pool.measure([own, *others], is_smoothed=not is_joining)
                    # A job that started beside others may have underestimated its --local.
                    lone_bytes = max(pool_bytes, self._sizes.local_bytes)
                    limits.append(plan_limit(pool_bytes, own, others) if others else lone_bytes)
                    is_due |= is_release_due(pool_bytes, own, others)
                    is_alone &= not others
        if is_flexible:
            if not (self._sizes.may_grow and self._has_shared):
                limits.append(self._sizes.local_bytes)
            self.limit_bytes, self.is_alone = min(limits, default=self.limit_bytes), is_alone
            self._has_shared |= not is_alone
        return is_due
