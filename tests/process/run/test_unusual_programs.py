"""Programs with an executable heap, an audit library, or a library that wraps the calls with which a heap starts."""

import subprocess
import sys

import pytest

from tests.process.run.test_failing_jobs import finish, start
from tests.process.run.test_failing_jobs import pytestmark as of_jobs

pytestmark = of_jobs

EXECUTABLE_HEAP = """
import mmap, random, re
heap = mmap.mmap(-1, 96 << 20, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
for seed in range(96):
    heap.write(random.Random(seed).randbytes(1 << 20))
assert all(heap[seed << 20 : (seed + 1) << 20] == random.Random(seed).randbytes(1 << 20) for seed in range(96))
print(int(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]) >> 10)
"""
# As libfaketime: its constructor runs before Weft's, and each of its functions first allocates.
WRAPPER = """
#include <stdlib.h>
#include <sys/syscall.h>
long syscall(long, ...);
static void allocate(void) { void *volatile block = malloc(100); free(block); }
__attribute__((constructor)) static void begin(void) { allocate(); }
int clock_gettime(int clock, void *time) { allocate(); return syscall(SYS_clock_gettime, clock, time); }
int getpid(void) { allocate(); return syscall(SYS_getpid); }
"""


def library(folder, source):
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", folder / "other.so"], input=source.encode(), check=True)
    return folder / "other.so"


def test_executable_heap_is_paged(pool):
    [peak_mib] = finish(start(pool, "--local 24MiB", sys.executable, "-c", EXECUTABLE_HEAP))
    assert int(peak_mib) < 64


@pytest.mark.parametrize(
    ("variable", "source"),
    [("LD_PRELOAD", WRAPPER), ("LD_AUDIT", "unsigned la_version(unsigned version) { return version; }")],
    ids=["wrapper", "audit"],
)
def test_program_starts_with_another_library(pool, tmp_path, variable, source):
    first = f"export {variable}={library(tmp_path, source)}"
    assert finish(start(pool, "", "timeout", "60", "echo", "started", first=first)) == ["started"]
