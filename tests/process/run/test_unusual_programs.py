"""Programs with unusual heaps, an audit library, or a library that wraps the calls with which a heap starts."""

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
void *dlsym(void *, const char *);
static void allocate(void) { void *volatile block = malloc(100); free(block); }
__attribute__((constructor)) static void begin(void) { allocate(); }
int clock_gettime(int clock, void *time) { allocate(); return syscall(SYS_clock_gettime, clock, time); }
int pthread_cond_init(void *condition, void *attributes) {
    allocate();
    return ((int (*)(void *, void *))dlsym((void *)-1, "pthread_cond_init"))(condition, attributes);
}
"""


def library(folder, source):
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", folder / "other.so"], input=source.encode(), check=True)
    return folder / "other.so"


def test_heap_from_the_function_syscall_is_paged(pool, tmp_path):
    source = """int main(void) {
        long *heap = (long *)syscall(SYS_mmap, 0, 96 << 20, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        for (long at = 0; at < 12 << 20; at++) heap[at] = random();
        srandom(1);
        for (long at = 0; at < 12 << 20; at++) if (heap[at] != random()) return 1;
        return system("grep VmHWM /proc/$PPID/status") != 0;
    }"""
    headers = [f"-include{name}.h" for name in ("stdlib", "unistd", "sys/mman", "sys/syscall")]
    subprocess.run(["cc", *headers, "-xc", "-", "-o", tmp_path / "raw"], input=source.encode(), check=True)
    [peak] = finish(start(pool, "--local 24MiB", str(tmp_path / "raw")))
    assert int(peak.split()[1]) < 64 << 10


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
