"""Random resizes, appends, assignments and changes of attributes by several processes, against zarr.

SEEDS and SEED select more runs.
"""

import itertools
import multiprocessing
import os
import random
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack

import numpy as np
import pytest

from harness.waiting import wait_until

zarr = pytest.importorskip("zarr")
pytestmark = pytest.mark.process

FIRST_SEED = int(os.environ.get("SEED") or 0)
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("SEEDS") or 1))
STEPS, COLUMNS, WORKERS = 60, 700, 3
KILLED_TAG, KILLED_ROWS = 10**6, 40
PROCESSES = multiprocessing.get_context("spawn")


def block(tag, count):
    """No element is zero, and none occurs under another tag."""
    return np.arange(1, 1 + count * COLUMNS, dtype="i8").reshape(count, COLUMNS) + (tag << 32)


def append_blocks(x, sizes):
    return [(x.append(block(tag, count)), tag, count) for tag, count in sizes]


def append_until_killed(x, done):
    for number in itertools.count():
        x.append(block(KILLED_TAG + number, KILLED_ROWS))
        done.value = number + 1


def change(x, kind, *arguments):
    if kind == "resize":
        x.resize(*arguments)
    elif kind == "assign":
        x[arguments[0]] = arguments[1]
    elif kind == "set":
        x.attrs.update(*arguments)
    else:
        x.attrs.pop(*arguments, None)


def look(x, index):
    return x.shape, x[index], dict(x.attrs)


class Run:
    """Makes each change to both arrays, and lets another process look."""

    def __init__(self, x, workers, seed):
        self.x, self.workers, self.rng, self.tags = x, workers, random.Random(seed), itertools.count(1)
        self.model = zarr.create_array({}, shape=(0, COLUMNS), chunks=(256, COLUMNS), dtype="i8", compressors=None)

    def both(self, *action):
        self.rng.choice(self.workers).submit(change, self.x, *action).result()
        change(self.model, *action)

    def index(self):
        length = self.model.shape[0]
        bounds = sorted(self.rng.randint(0, length) for _ in range(2))
        choices = [slice(*bounds), slice(bounds[0], None, 3), (slice(None), 5), slice(-7, None)]
        return self.rng.choice([*choices, -1, self.rng.randrange(length)] if length else choices)

    def resize(self):
        length = self.rng.choice([0, self.rng.randint(0, 1500), max(0, self.model.shape[0] + self.rng.randint(-9, 9))])
        if length < self.model.shape[0]:
            self.model[length:] = 0  # zarr keeps the removed rows of its last chunk.
        self.both("resize", (length, COLUMNS))

    def assign(self):
        self.both("assign", self.index(), -next(self.tags))

    def annotate(self):
        key = self.rng.choice("abc")
        self.both(*self.rng.choice([("set", {key: [next(self.tags), {"unit": "°C"}]}), ("remove", key)]))

    def start_appends(self):
        sizes = [[(next(self.tags), self.rng.choice([1, 3, 90])) for _ in range(3)] for _ in self.workers]
        return [worker.submit(append_blocks, self.x, own) for worker, own in zip(self.workers, sizes, strict=True)]

    def append(self, meanwhile=lambda: None):
        running = self.start_appends()
        meanwhile()
        for first, tag, count in sorted(one for future in running for one in future.result()):
            assert first == self.model.shape[0]
            self.model.append(block(tag, count))

    def kill_appender(self):
        done = PROCESSES.Value("i", 0, lock=False)
        appender = PROCESSES.Process(target=append_until_killed, args=(self.x, done))
        appender.start()
        try:
            wait_until(lambda: done.value > 0)
            running = self.start_appends()
        finally:
            appender.kill()
            appender.join()
        others = {first: block(tag, count) for future in running for first, tag, count in future.result()}
        # This follows any request that the killed process has left on its way.
        self.x.resize((self.x.append(np.empty((0, COLUMNS))), COLUMNS))
        content, number = self.x.seal()[:], 0
        self.x.unseal()
        while (first := self.model.shape[0]) < len(content):
            if first in others:
                self.model.append(others.pop(first))
                continue
            found, own = content[first : first + KILLED_ROWS], block(KILLED_TAG + number, KILLED_ROWS)
            is_unfinished = number >= done.value
            unwritten_bytes = found.view("u1") == 0 if is_unfinished else False
            assert ((found.view("u1") == own.view("u1")) | unwritten_bytes).all()
            self.model.append(found)
            number += 1
        assert (others, number - done.value) in (({}, 0), ({}, 1))

    def compare(self, index):
        shape, content, attributes = self.rng.choice(self.workers).submit(look, self.x, index).result()
        assert (shape, attributes) == (self.model.shape, dict(self.model.attrs))
        np.testing.assert_array_equal(content, self.model[index])


@pytest.mark.parametrize("seed", SEEDS)
def test_array_agrees_with_zarr_while_lenders_leave(pool, seed, monkeypatch):
    monkeypatch.setenv("WEFT_SECRET", pool.secret)
    for name in "cd":
        pool.lend(name)
    with ExitStack() as stack:
        workers = [stack.enter_context(ProcessPoolExecutor(1, PROCESSES)) for _ in range(WORKERS)]
        run = Run(pool.cluster.array("x", (0, COLUMNS), "i8", replicas=2), workers, seed)
        layout = run.x.region.layout
        killed, drained = (replica.node_id for replica in run.rng.sample(layout.bands[0].extents[0].replicas, 2))

        def drain():
            # The killed lender's replicas may still be missing, which the drain must allow for.
            assert pool.command("node", "drain", drained).exit_code == 0

        faults = {15: pool.nodes[killed].child.process.kill, 30: drain}
        for step in range(STEPS):
            if step in faults:
                run.append(meanwhile=faults[step])
            elif step == 45:
                run.kill_appender()
            else:
                run.rng.choice([run.resize, run.assign, run.annotate, run.append])()
            run.compare(run.index())
        run.compare(...)
        assert pool.command("node", "remove", killed, "--force").exit_code == 0
        assert pool.command("node", "drain", drained, "--wait").exit_code == 0
        pool.nodes[drained].child.process.kill()
        run.compare(...)
