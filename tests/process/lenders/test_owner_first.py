"""A machine that lends gives its memory to its owner's program at once, and the regions on it stay whole."""

import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of
from weft.api.cluster import MemberBody
from weft.cli.demo.cluster import DemoNode
from weft.jobs.swap.control_group import ControlGroup, new_group
from weft.model.errors import NotSupported

pytestmark = pytest.mark.process

LIMIT = 400 * MIB
HELD = 192 * MIB
OWNERS = 300 * MIB
"""Of the owner's program, which fits only if lent pages leave."""
PROGRAM = """
import sys, time
held, pause_s = [], float(sys.argv[2])
for _ in range(int(sys.argv[1]) // (10 << 20)):
    held.append(b"x" * (10 << 20))
    time.sleep(pause_s)
print("has it", flush=True)
input()
"""
TWO_EXTENTS = """
import sys
from pathlib import Path
from weft.dataplane.lender import Lender
from weft.model.errors import NoMemory
names = {"cluster_id": bytes(16), "secret": b"a secret", "name": "lender", "incarnation": 1}
with Lender.listen(host="127.0.0.1", port_first=0, port_last=0, **names) as lender:
    lender.server.spill_to(Path(sys.argv[1]))
    lender.reserve_extent("first", 0, 256 << 20, 1)
    try:
        lender.reserve_extent("second", 0, 256 << 20, 1)
    except NoMemory:
        lender.release_extent("first", 0)
        lender.reserve_extent("second", 0, 256 << 20, 1)
    else:
        sys.exit("the same memory was promised twice")
"""


@pytest.fixture
def machine() -> Iterator[ControlGroup]:
    """A control group that has as little memory as a small machine."""
    try:
        group = new_group(f"weft-test-{os.getpid()}")
        group.folder.mkdir()
        group.limit(LIMIT)
    except (NotSupported, OSError) as why:
        pytest.skip(f"needs a control group with a memory limit: {why}")
    yield group
    group.end()


def lend(pool: Pool, machine: ControlGroup, **environment: str) -> DemoNode:
    """Start the node of the owner's machine."""
    node = pool.lend("owners", 256, **environment)
    (machine.folder / "cgroup.procs").write_text(str(node.child.process.pid))
    return node


@contextmanager
def owners_program(machine: ControlGroup, pause_s: float = 0.0) -> Iterator[None]:
    """Run a program that takes the machine's memory, with a pause after each 10 MiB, and keeps it until the end."""
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(OWNERS), str(pause_s)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        preexec_fn=machine.add_this_process,
    ) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "has it\n", "the kernel ended the owner's program"
        yield
        program.communicate("\n", timeout=DEADLINE_S)
    assert program.returncode == 0


def owners(pool: Pool) -> MemberBody:
    """Return what the coordinator says of the owner's machine."""
    return next(member for member in pool.cluster.describe().members if member.node_id == "owners")


def holders(region: weft.Region) -> set[str]:
    """Return the nodes that hold a part of a region now."""
    extents = [extent for band in region.refresh().layout.bands for extent in band.extents]
    return {replica.node_id for extent in extents for replica in extent.replicas}


def written_bytes(node: DemoNode) -> int:
    """Return how much a node has written to files on disks."""
    return int(Path(f"/proc/{node.child.process.pid}/io").read_text().partition("\nwrite_bytes:")[2].split()[0])


def compare_with_copy(region: weft.Region, content: bytes, stop: threading.Event) -> int:
    """Write and read a region and a copy in ordinary memory alike, until `stop`. Return the number of wrong words."""
    copy, rng, wrong = np.frombuffer(content, "u8").copy(), np.random.default_rng(1), 0
    with region.attach("exclusive", local="8MiB") as memory:
        table = memory.numpy("u8")
        while not stop.wait(0.01):
            written, read = rng.integers(len(copy), size=(2, 100))
            table[written] = copy[written] = rng.integers(1 << 62, size=100, dtype="u8")
            wrong += int((table[read] != copy[read]).sum())
            memory.flush()
        del table
    with region.attach("exclusive") as memory:
        return wrong + int((np.frombuffer(memory.read(0, len(content)), "u8") != copy).sum())


@pytest.mark.parametrize(
    ("pause_s", "replicas"),
    [(0.0, 1), *(pytest.param(*case, marks=pytest.mark.long) for case in ((0.0, 2), (0.1, 1), (0.1, 2)))],
)
def test_owners_program_gets_lent_memory(pool: Pool, machine: ControlGroup, pause_s: float, replicas: int) -> None:
    node, content = lend(pool, machine), content_of(HELD)
    if replicas == 2:
        pool.lend("second", 256)
    region = pool.cluster.region("kept", size=HELD, lenders=replicas, replicas=replicas)
    with region.attach("exclusive") as memory:
        memory.write(0, content)
    assert written_bytes(node) < 4 * MIB, "lent memory goes to the disk although the owner needs nothing"
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        wrong_words = threads.submit(compare_with_copy, region, content, stop)
        try:
            with owners_program(machine, pause_s):
                wait_until(lambda: owners(pool).spilled_bytes and owners(pool).given_back_bytes)
                assert "owners" in holders(region), "no other machine has room"
                pool.lend("roomy", 512)
                wait_until(lambda: "owners" not in holders(region))
        finally:
            stop.set()
        assert wrong_words.result() == 0
    assert node.child.process.poll() is None


def test_memory_is_promised_only_once(machine: ControlGroup, tmp_path: Path) -> None:
    command = [sys.executable, "-c", TWO_EXTENTS, str(tmp_path)]
    subprocess.run(command, preexec_fn=machine.add_this_process, timeout=DEADLINE_S, check=True)


def test_promise_is_kept_when_the_owner_takes_the_memory_before_the_first_write(
    pool: Pool, machine: ControlGroup
) -> None:
    node, content = lend(pool, machine), content_of(HELD)
    region = pool.cluster.region("kept", size=HELD, lenders=1).wait_ready()
    with owners_program(machine), region.attach("exclusive") as memory:
        memory.write(0, content)
        memory.flush()
    with region.attach("exclusive") as memory:
        assert memory.read(0, HELD) == content
    assert node.child.process.poll() is None


def test_lender_returns_to_its_idle_size(pool: Pool) -> None:
    status = Path(f"/proc/{pool.lend('idle', 256).child.process.pid}/status")

    def resident_bytes() -> int:
        return sum(int(status.read_text().partition(name)[2].split()[0]) << 10 for name in ("RssAnon:", "RssShmem:"))

    idle_bytes = resident_bytes()
    region = pool.cluster.region("rewritten", size=HELD, lenders=1)
    assert holders(region) == {"idle"}
    with region.attach("exclusive", local="8MiB") as memory:
        # The second pass makes the lender keep the flushed content of every stripe.
        for value in (1, 2):
            memory.numpy("u8")[::512] = value
            memory.flush()
    region.delete()
    wait_until(lambda: resident_bytes() < idle_bytes + 16 * MIB)


def test_cache_gives_way_to_owners_program(pool: Pool, machine: ControlGroup) -> None:
    node = lend(pool, machine)
    keys, blocks = [str(number) for number in range(288)], [content_of(MIB)] * 288
    with pool.cluster.cache("guest", timeout=20) as cache:
        wait_until(lambda: cache.put(keys, blocks) and cache.stats().lenders["owners"].used_bytes > LIMIT - OWNERS)
        with owners_program(machine):
            assert node.child.process.poll() is None, "the node was OOM-killed"
            assert cache.stats().lenders["owners"].used_bytes < LIMIT - OWNERS
        assert node.child.process.poll() is None
        assert all(cache.read(key) in (None, blocks[0]) for key in keys)
        cache.delete()


@pytest.mark.long
def test_memory_returns_from_disk_and_is_lent_again(pool: Pool, machine: ControlGroup) -> None:
    lend(pool, machine)
    region, content = pool.cluster.region("kept", size=HELD, lenders=1), content_of(HELD)
    with region.attach("exclusive") as memory:
        memory.write(0, content)
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        wrong_words = threads.submit(compare_with_copy, region, content, stop)
        try:
            with owners_program(machine):
                wait_until(lambda: owners(pool).spilled_bytes and owners(pool).lend_bytes < HELD)
            wait_until(lambda: not owners(pool).spilled_bytes and owners(pool).lend_bytes == 256 * MIB)
        finally:
            stop.set()
        assert wrong_words.result() == 0


@pytest.mark.long
def test_quiet_extent_spills_ahead_of_need_and_returns_for_writer(pool: Pool, machine: ControlGroup) -> None:
    lend(pool, machine)
    region, content = pool.cluster.region("kept", size=HELD, lenders=1), content_of(HELD)
    with region.attach("exclusive") as memory:
        memory.write(0, content)
    wait_until(lambda: owners(pool).spilled_bytes > HELD // 2, deadline_s=90)
    assert (owners(pool).lend_bytes, owners(pool).given_back_bytes) == (256 * MIB, 0)
    with region.attach("exclusive") as memory:
        memory.write(0, content[: 4 * MIB])
        memory.flush()
        wait_until(lambda: not owners(pool).spilled_bytes)
        assert memory.read(0, HELD) == content


def test_extent_in_a_programs_window_does_not_spill(pool: Pool, machine: ControlGroup) -> None:
    lend(pool, machine)
    pool.cluster.region("older", size=HELD - 16 * MIB, lenders=1)
    # The newest extent would spill first, and the mapping would then show zeros.
    region, content = pool.cluster.region("newer", size=8 * MIB, lenders=1), content_of(8 * MIB)
    assert holders(region) == {"owners"}
    with region.attach("exclusive") as memory:
        memory.write(0, content)
    with region.seal().attach("read") as memory, owners_program(machine):
        wait_until(lambda: owners(pool).spilled_bytes)
        assert memory.numpy("u1").tobytes() == content


@pytest.mark.long
def test_extents_that_are_always_files_stay_whole(pool: Pool, machine: ControlGroup) -> None:
    lend(pool, machine, WEFT_LEND_TO_DISK="on")
    content = content_of(HELD + 128 * MIB)
    region = pool.filled("kept", content)
    with owners_program(machine), region.attach("read") as memory:
        assert memory.read(0, len(content)) == content


@pytest.mark.long
def test_node_is_killed_before_owners_program(pool: Pool, machine: ControlGroup) -> None:
    node = lend(pool, machine, WEFT_LEND_TO_DISK="off")
    pool.cluster.region("kept", size=HELD, lenders=1)
    with owners_program(machine):
        assert node.child.process.wait(DEADLINE_S) == -9


STRESSORS = (
    "--vm 1 --vm-bytes 280M --vm-keep --vm-method all",
    "--vm 2 --vm-bytes 280M --vm-populate",
    "--vm 4 --vm-bytes 280M --vm-locked --vm-keep",
    "--mmap 1 --mmap-bytes 280M",
    "--mremap 1 --mremap-bytes 140M",
    "--memfd 1 --memfd-bytes 140M",
    "--shm 1 --shm-bytes 16M --shm-objs 8",
    "--memrate 1 --memrate-bytes 280M",
)
needs_stress_ng = pytest.mark.skipif(shutil.which("stress-ng") is None, reason="needs stress-ng")


def oom_kills_after(stressor: str, machine: ControlGroup, folder: Path) -> int:
    """Run a stressor on the machine, and return how many processes have been OOM-killed there so far."""
    command = ["stress-ng", *stressor.split(), "--verify", "--oomable", "--no-oom-adjust", "--timeout", "4"]
    subprocess.run(command, cwd=folder, preexec_fn=machine.add_this_process, timeout=60, check=True)
    events = next(path for name in ("memory.events", "memory.oom_control") if (path := machine.folder / name).exists())
    return int(dict(line.split() for line in events.read_text().splitlines())["oom_kill"])


@pytest.mark.long
@pytest.mark.timeout(300)
@needs_stress_ng
def test_quiet_region_survives_stress_ng(pool: Pool, machine: ControlGroup, tmp_path: Path) -> None:
    lend(pool, machine)
    content = content_of(HELD)
    region = pool.filled("kept", content)
    wait_until(lambda: owners(pool).spilled_bytes > HELD // 2, deadline_s=90)
    for stressor in STRESSORS:
        assert oom_kills_after(stressor, machine, tmp_path) == 0, stressor
    with region.attach("read") as memory:
        assert memory.read(0, HELD) == content


@pytest.mark.long
@needs_stress_ng
@pytest.mark.parametrize("stressor", STRESSORS)
def test_stress_ng_as_owner(pool: Pool, machine: ControlGroup, stressor: str, tmp_path: Path) -> None:
    node, content = lend(pool, machine), content_of(HELD)
    region = pool.cluster.region("kept", size=HELD, lenders=1)
    with region.attach("exclusive") as memory:
        memory.write(0, content)
    assert oom_kills_after(stressor, machine, tmp_path) == 0
    assert written_bytes(node) > 0, "the stressor did not need lent memory"
    with region.attach("exclusive") as memory:
        assert memory.read(0, HELD) == content
