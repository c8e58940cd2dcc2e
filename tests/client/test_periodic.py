"""`PeriodicTasks`: each task runs when due and returns its next delay, and an error in one does not stop the others."""

import threading

from weft.runtime.periodic import PeriodicTasks


def test_task_repeats_until_it_returns_none() -> None:
    done = threading.Event()
    counts: list[int] = []

    def task() -> float | None:
        counts.append(len(counts))
        if len(counts) == 3:
            done.set()
            return None
        return 0.001

    tasks = PeriodicTasks("test", [task])
    tasks.start()
    assert done.wait(5)
    tasks.stop()
    assert counts == [0, 1, 2]


def test_error_in_one_task_leaves_others_running() -> None:
    done = threading.Event()

    def broken() -> float | None:
        raise RuntimeError("a defect")

    def whole() -> float | None:
        done.set()
        return None

    tasks = PeriodicTasks("test", [broken, whole])
    tasks.start()
    assert done.wait(5)
    tasks.stop()


def test_stop_does_not_wait_for_next_run() -> None:
    tasks = PeriodicTasks("test", [lambda: 3600.0])
    tasks.start()
    tasks.stop()
    tasks.stop()
