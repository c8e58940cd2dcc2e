"""Splits the CPU time of a call between threads, including those that exit before it returns."""

import itertools
import resource
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from harness.meanwhile import meanwhile

_INTERVAL_S = 0.002


def thread_seconds(work: Callable[[], object]) -> list[float]:
    """The CPU time of the calling thread, then that of each slot of other threads.

    Weft's helper threads exist for one native call, and a transfer is several calls. So a new thread takes the lowest
    free slot: concurrent threads count separately, and successive ones as one. The caller's time and the total are
    exact. Samples miss the end of each thread, so they only determine how the remainder is divided.
    """
    caller = threading.get_native_id()
    slot_ns: Counter[int] = Counter()
    sampler_s = 0.0

    def sample(ended: threading.Event) -> None:
        nonlocal sampler_s
        ignored = {caller, threading.get_native_id()}
        previous, slots = first, {}
        while not ended.wait(_INTERVAL_S):
            current = _run_times_ns(ignored)
            slots = {thread: slot for thread, slot in slots.items() if thread in current}
            for thread in sorted(current):
                if thread not in slots:
                    slots[thread] = next(slot for slot in itertools.count() if slot not in slots.values())
                slot_ns[slots[thread]] += current[thread] - previous.get(thread, 0)
            previous = current
        sampler_s = time.thread_time()

    first = _run_times_ns({caller})
    all_before, own_before = _used_s(resource.RUSAGE_SELF), _used_s(resource.RUSAGE_THREAD)
    with meanwhile(sample):
        work()
    own_s = _used_s(resource.RUSAGE_THREAD) - own_before
    others_s = max(0.0, _used_s(resource.RUSAGE_SELF) - all_before - own_s - sampler_s)
    if not slot_ns.total():
        return [own_s, others_s]
    return [own_s, *(others_s * ns / slot_ns.total() for ns in slot_ns.values())]


def _run_times_ns(ignored: set[int]) -> dict[int, int]:
    times = {}
    for task in Path("/proc/self/task").iterdir():
        if int(task.name) not in ignored:
            with suppress(FileNotFoundError, ProcessLookupError):
                times[int(task.name)] = int((task / "schedstat").read_bytes().split()[0])
    return times


def _used_s(who: int) -> float:
    time.thread_time()  # Makes the kernel account this thread's time since the last tick.
    usage = resource.getrusage(who)
    return usage.ru_utime + usage.ru_stime
