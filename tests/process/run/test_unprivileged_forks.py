"""`fork` under `weft run` for an ordinary user, with and without access to /dev/userfaultfd."""

import shutil
import sys

import pytest

from tests.prerequisites import needs_namespaces
from tests.process.conftest import PROGRAMS
from tests.process.native_and_paged import run_both
from tests.process.run.test_preload import pytestmark as of_preload
from tests.process.run.test_random_forks import differences, lines_by_process

pytestmark = [
    *of_preload,
    pytest.mark.timeout(600),
    needs_namespaces,
    pytest.mark.parametrize("may_serve_faults", [True, False], ids=["device", "gate"]),
]

POOL = """
import hashlib, multiprocessing, random
data = [random.Random(seed).randbytes(1 << 20) for seed in range(96)]
def digest(index):
    data[index - 1] = None
    return hashlib.sha256(data[index] or b"").hexdigest()
with multiprocessing.get_context("fork").Pool(3) as pool:
    print(pool.map(digest, range(0, 96, 2)), [hashlib.sha256(each).hexdigest() for each in data])
"""
# The children stay for longer than `weft run` takes between two checks for memory that is not paged.
MANY_CHILDREN = """
import os, random, time
data = random.Random(0).randbytes(1 << 20) * 64
(results, result), (released, release) = os.pipe(), os.pipe()
for index in range(32):
    if os.fork() == 0:
        os.close(release)
        os.write(result, bytes([max(data[index::4096])]))
        os.read(released, 1)
        os._exit(0)
print(sorted(os.read(results, 1) for _ in range(32)))
time.sleep(2.5)
os.close(release)
print([os.wait()[1] for _ in range(32)])
"""
READ_ONLY = """
import ctypes, mmap, os, random, sys, zlib
data, block = mmap.mmap(-1, 128 << 20, flags=mmap.MAP_PRIVATE), random.Random(0).randbytes(1 << 20)
for _ in range(128):
    data.write(block)
if sys.argv[1] == "child" and os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
assert ctypes.CDLL(None).mprotect(ctypes.byref(ctypes.c_char.from_buffer(data)), len(data), mmap.PROT_READ) == 0
print(zlib.crc32(data))
"""
MCLAPPLY = """
set.seed(1); parts <- lapply(1:24, function(i) runif(1e6))
cat(unlist(parallel::mclapply(parts, function(x) sum(sort(x) * seq_along(x)), mc.cores = 3)), system("echo shell"))
"""


def compare(may_serve_faults: bool, *command: str) -> str:
    native, paged, messages = run_both(*command, may_serve_faults=may_serve_faults)
    assert paged == native != ""
    assert not any(word in messages for word in ("SIGBUS", "EFAULT", "stays local")), messages
    return native


def test_multiprocessing_pool(may_serve_faults):
    compare(may_serve_faults, sys.executable, "-c", POOL)


@pytest.mark.long
def test_many_children_are_not_reported_as_unpaged_memory(may_serve_faults):
    native, paged, messages = run_both(
        sys.executable, "-c", MANY_CHILDREN, may_serve_faults=may_serve_faults, LOCAL_MIB="20"
    )
    assert paged == native != ""
    assert "stays local" not in messages


@pytest.mark.long
@pytest.mark.parametrize("reader", ["parent", "child"])
def test_excess_of_read_only_pages_names_its_cause(may_serve_faults, reader):
    native, paged, messages = run_both(
        sys.executable, "-c", READ_ONLY, reader, may_serve_faults=may_serve_faults, LOCAL_MIB="20"
    )
    assert paged == native != ""
    assert "not writable (`mprotect`)" in messages


# In batches, so that each ends long before its deadline on a busy machine.
BATCHES = [pytest.param(first, first + 19, marks=pytest.mark.long) for first in range(1, 101, 20)]


@pytest.mark.parametrize(("first", "last"), [(1, 4), *BATCHES])
def test_random_forks(may_serve_faults, first, last):
    """Each seed maps at least 42 MiB, so less than half of it is local."""
    loop = f'cc -O2 -pthread "$0" -o forks && for seed in $(seq {first} {last}); do ./forks $seed 3 | cat; done'
    native, paged, messages = run_both(
        "sh", "-c", loop, str(PROGRAMS / "random_forks.c"), may_serve_faults=may_serve_faults, LOCAL_MIB="20"
    )
    assert {int(line.split()[0].partition(".")[0]) for line in native.splitlines()} == set(range(first, last + 1))
    assert differences(lines_by_process(native), lines_by_process(paged)) == []
    assert "stays local" not in messages


@pytest.mark.long
@pytest.mark.skipif(shutil.which("Rscript") is None, reason="R is not installed")
def test_mclapply(may_serve_faults):
    compare(may_serve_faults, "Rscript", "-e", MCLAPPLY)


@pytest.mark.long
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="Redis is not installed")
def test_redis_saves_a_snapshot_during_writes(may_serve_faults):
    before, saved = compare(may_serve_faults, "bash", str(PROGRAMS / "redis_snapshot.sh")).split()
    assert saved == before
