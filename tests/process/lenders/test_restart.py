"""A lender keeps its memory when a new process replaces it."""

import os
import pickle
import re
import signal
import tempfile
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import numpy
import pytest

from harness.network import machines
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, PROGRAMS, content_of
from weft.model.errors import PageUnavailable

pytestmark = pytest.mark.process

MIB = 1 << 20
STEPS = 12
"""Before and after each of the six messages."""


def start(pool, *flags, interrupted=(), **environment):
    program = (str(PROGRAMS / "interrupted_node.py"), *map(str, interrupted)) if interrupted else ("-m", "weft.agent")
    own = ("--name", "a", "--lend", "128MiB", "--drain-ms", "0", "--objects", str(pool.crew.folder / "a"))
    arguments = (*program, *own, "--coordinator", pool.url, *pool.crew.ports.flags(), *flags)
    return pool.crew.start("a", *arguments, environment=environment)


def ready(node):
    node.line_with("weft node a lending", DEADLINE_S)
    return node


def replace(pool, old, *flags, **environment):
    new = ready(start(pool, "--replace", *flags, **environment))
    assert old.wait(DEADLINE_S) == 0, old.lines
    return new


@pytest.fixture
def numbers():
    return numpy.arange(MIB)


def test_restart_keeps_arrays_and_objects_under_a_writer(own_pool, numbers):
    node, cluster = ready(start(own_pool)), own_pool.cluster
    array, stored = cluster.array("x", data=numbers), cluster.put(b"an object", replicas=1)
    restarted = threading.Event()

    def write():
        index = 0
        while not restarted.wait(0.001):
            index = (index + 4099) % MIB
            array[index] = numbers[index] = -index

    with ThreadPoolExecutor() as threads:
        writing = threads.submit(write)
        try:
            replace(own_pool, replace(own_pool, node), "--lend", "256MiB")
        finally:
            restarted.set()
        writing.result()
    assert (array[:] == numbers).all()
    assert cluster.get(stored) == b"an object"
    assert cluster.array("larger", shape=200 * MIB, dtype="u1")[-1] == 0


def test_restart_keeps_small_and_grown_arrays_under_an_appender(own_pool, numbers):
    node, cluster = ready(start(own_pool)), own_pool.cluster
    small = [cluster.array(f"small{number}", data=numbers[number : number + 600]) for number in range(4)]
    grown, log = cluster.array("grown", data=numbers[:5]), cluster.array("log", shape=0, dtype="i8")
    small.pop().delete()
    small[0].append(numbers[600:700])
    reader = pickle.loads(pickle.dumps(small[0]))
    assert len(reader) == 700
    small[0].append(numbers[700:800])
    grown.append(numbers[5:])
    restarted = threading.Event()

    def append():
        length = 0
        while not restarted.wait(0.005) and length + 1_000 < MIB:
            assert log.append(numbers[length : length + 1_000]) == length
            length += 1_000
        return length

    with ThreadPoolExecutor() as threads:
        appending = threads.submit(append)
        try:
            replace(own_pool, replace(own_pool, node))
        finally:
            restarted.set()
    numpy.testing.assert_array_equal(reader[:], numbers[:800])
    numpy.testing.assert_array_equal(log[:], numbers[: appending.result()])
    assert not cluster.array("new", shape=600, dtype="i8")[:].any()
    small[1].append(numbers[601:])
    for array, expected in ((small[1], numbers[1:]), (small[2], numbers[2:602]), (grown, numbers)):
        numpy.testing.assert_array_equal(array[:], expected)


@pytest.mark.parametrize("to_disk", ["auto", "on", "off"])
def test_unflushed_writes_are_still_undone_after_restarts(own_pool, to_disk):
    node, content = ready(start(own_pool, WEFT_LEND_TO_DISK=to_disk)), content_of(32 * MIB)
    region = own_pool.cluster.region("r", size=len(content))
    memory = region.attach("exclusive", local="8MiB")
    memory.write(0, content)
    memory.flush()
    for half in (0, 16 * MIB):
        memory.write(half, changed := content_of(16 * MIB, "changed"))
        failed = start(own_pool, "--replace", interrupted=("SIGKILL", 8))
        assert failed.wait(DEADLINE_S) == -signal.SIGKILL
        own_pool.cluster.array(f"shows-heartbeats-{half}", shape=1)[0]
        node = replace(own_pool, node, WEFT_LEND_TO_DISK=to_disk)
        assert memory.read(half, 16 * MIB) == changed
    memory.detach(flush=False)
    with region.attach("exclusive") as memory:
        assert memory.read(0, len(content)) == content


def test_restart_is_refused_while_large_undo_logs_are_in_memory(own_pool):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as no_disk:
        old = ready(start(own_pool, "--lend", "1GiB", WEFT_DATA_DIR=no_disk))
        with own_pool.cluster.region("r", size=300 * MIB).attach("exclusive", local="8MiB") as memory:
            memory.write(0, os.urandom(MIB) * 300)
            memory.flush()
            memory.write(0, (changed := os.urandom(MIB)) * 300)
            assert start(own_pool, "--replace").wait(DEADLINE_S) == 1
            old.line_with("of undo logs are in memory", DEADLINE_S)
            memory.flush()
            own_pool.cluster.array("shows-heartbeats", shape=1)[0]
            replace(own_pool, old, "--lend", "1GiB")
            assert memory.read(0, MIB) == changed


def assert_intact(pool, array, numbers):
    """The new array also shows that the node sends heartbeats again."""
    assert (array[:] == numbers).all()
    assert pool.cluster.array(os.urandom(4).hex(), shape=1, temporary=True)[0] == 0


def assert_lost(pool, array):
    ready(start(pool))
    with pytest.raises(PageUnavailable, match="is lost"):
        array[:]


def test_old_process_continues_if_new_one_is_killed_before_it_is_ready(own_pool, numbers):
    ready(start(own_pool))
    array, stored = own_pool.cluster.array("x", data=numbers), own_pool.cluster.put(b"an object", replicas=1)
    for step in range(STEPS - 3):
        assert start(own_pool, "--replace", interrupted=("SIGKILL", step)).wait(DEADLINE_S) == -signal.SIGKILL
        assert_intact(own_pool, array, numbers)
    assert own_pool.cluster.get(stored) == b"an object"


@pytest.mark.parametrize("step", [pytest.param(STEPS - 3, marks=pytest.mark.long), STEPS - 2, STEPS - 1])
def test_new_process_killed_at_the_end_leaves_intact_or_lost_memory(own_pool, numbers, step):
    old = ready(start(own_pool))
    array = own_pool.cluster.array("x", data=numbers)
    assert start(own_pool, "--replace", interrupted=("SIGKILL", step)).wait(DEADLINE_S) == -signal.SIGKILL
    wait_until(lambda: old.process.poll() is not None or "this process continues" in "".join(old.lines))
    assert_intact(own_pool, array, numbers) if old.process.poll() is None else assert_lost(own_pool, array)


@pytest.mark.parametrize(
    "step", [step if step in (7, STEPS - 1) else pytest.param(step, marks=pytest.mark.long) for step in range(STEPS)]
)
def test_killed_old_process_loses_memory_unless_it_has_committed(own_pool, numbers, step):
    old = ready(start(own_pool, interrupted=("SIGKILL", step)))
    array, new = own_pool.cluster.array("x", data=numbers), start(own_pool, "--replace")
    assert old.wait(DEADLINE_S) == -signal.SIGKILL
    if step == STEPS - 1:
        ready(new)
        assert_intact(own_pool, array, numbers)
    else:
        assert new.wait(DEADLINE_S) == 1
        assert "cannot replace node a" in new.last_line
        assert_lost(own_pool, array)


def test_new_process_that_hangs_never_serves(own_pool, numbers):
    old = ready(start(own_pool))
    array, new = own_pool.cluster.array("x", data=numbers), start(own_pool, "--replace", interrupted=("SIGSTOP", 8))
    old.line_with("this process continues", DEADLINE_S)
    array[0] = numbers[0] = 7
    os.kill(new.pid, signal.SIGCONT)
    assert new.wait(DEADLINE_S) == 1
    assert_intact(own_pool, array, numbers)


def test_cancelled_restart_leaves_the_old_process(own_pool, numbers):
    ready(start(own_pool))
    array, new = own_pool.cluster.array("x", data=numbers), start(own_pool, "--replace", interrupted=("SIGINT", 0))
    assert new.wait(DEADLINE_S) == 1
    assert "was cancelled" in new.last_line
    assert_intact(own_pool, array, numbers)


def open_files(node):
    """Count a node's descriptors by kind. TCP connections are omitted, because it opens them on demand."""
    process, targets = Path(f"/proc/{node.pid}"), []
    for descriptor in (process / "fd").iterdir():
        with suppress(FileNotFoundError):
            targets.append(str(descriptor.readlink()))
    rows, listening = map(str.split, (process / "net/tcp").read_text().splitlines()[1:]), "0A"
    connections = {f"socket:[{row[9]}]" for row in rows if row[3] != listening}
    return Counter(re.sub(r"\d+", "", target) for target in targets if target not in connections)


def test_many_extents_survive_restarts_that_leak_no_files(own_pool):
    node = ready(start(own_pool, "--lend", "2GiB"))
    for number in range(260):  # More files than one message can pass.
        own_pool.cluster.array(f"x{number}", data=[number])
    before = open_files(node)
    for _ in range(3):
        node = replace(own_pool, node, "--lend", "2GiB")
    # A background thread holds one more descriptor for each inherited extent until it has mapped its pages.
    wait_until(lambda: open_files(node) <= before, describe_failure=lambda: f"leaked: {open_files(node) - before}")
    assert [own_pool.cluster.array(f"x{number}")[0] for number in (0, 130, 259)] == [0, 130, 259]


def test_replacing_names_what_is_in_the_way(own_pool):
    ready(start(own_pool))
    for flags, cause in [(("--name", "b"), "is not running"), (("--listen", "127.0.0.2"), "the same --listen")]:
        new = start(own_pool, "--replace", *flags)
        assert new.wait(DEADLINE_S) == 1
        assert cause in new.last_line


def test_weft_up_changes_and_restarts_a_full_lender(tmp_path):
    with machines(tmp_path, "ada") as (ada,):
        ada.run("weft", "up", "--lend", "16MiB")
        ada.run("python", "-c", "import weft; weft.connect().array('x', 15 << 20, 'u1')[:] = 1")
        refused = ada.try_run("weft", "up", "--lend", "1024TiB")
        assert "exceeds this machine's memory" in refused.stderr
        assert "the previous node continues" in refused.stderr
        ada.run("weft", "up", "--lend", "64MiB")
        ada.run("weft", "up", "--restart")
        ada.run(
            "python", "-c", "import weft; c = weft.connect(); c.array('y', 40 << 20, 'u1'); assert c.array('x').all()"
        )
        assert (ada.home / ".local/share/weft/up.log").read_text().count("coordinator listening") == 2
