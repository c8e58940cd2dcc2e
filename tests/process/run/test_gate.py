"""`weft run` without privileges: signals, threads and transfers behave as they do natively."""

import errno
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.process.conftest import PROGRAMS, Pool, lines_of_program
from tests.process.run.test_forked_children import ANNOUNCED
from tests.process.run.test_preload import WHOLE_S
from tests.process.run.test_preload import pytestmark as of_preload
from tests.process.run.test_preload import start as start_privileged
from weft.config.cluster_variables import COORDINATOR
from weft.dataplane import report_machine
from weft.jobs.swap.control_group import new_group
from weft.jobs.unservable_programs import needs_gate

pytestmark = [
    *of_preload,
    pytest.mark.skipif(bool(cause := report_machine()["gate_error"]), reason=f"there is no gate here: {cause}"),
]

WITHOUT_PRIVILEGES = f"privileges,{os.environ.get('WEFT_HIDE_KERNEL_FEATURES', '')}"
REMEDY = "vm.unprivileged_userfaultfd=1"
# Runs each case, and prints its name, its output and its status.
EACH = 'for name in "$@"; do echo "case $name"; timeout -s KILL 100 "$0" $name; echo "status $?"; done'


def build_cases(folder: Path, *more_flags: str) -> str:
    flags = ["-O1", "-Wall", "-Werror", "-fexceptions", "-pthread", *more_flags]
    subprocess.run(["cc", *flags, *sorted((PROGRAMS / "gate").glob("*.c")), "-lm", "-o", folder / "cases"], check=True)
    return str(folder / "cases")


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return build_cases(tmp_path_factory.mktemp("gate"))


def natively(*command: str) -> list[str]:
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=WHOLE_S).stdout.splitlines()


def start(pool: Pool, *command: str, mode: str = "on", hidden: str = "", local: str = "16MiB"):
    settings = {"WEFT_HIDE_KERNEL_FEATURES": f"{hidden},{WITHOUT_PRIVILEGES}", "WEFT_RUN_GATE": mode}
    run = ["run", "--library", "--local", local, "--remote", "400MiB", "--"]
    return pool.crew.start("gated", "-m", "weft.cli", *run, *command, environment=settings | {COORDINATOR: pool.url})


def output_of(pool: Pool, *command: str, **settings: str) -> list[str]:
    job = start(pool, *command, **settings)
    assert job.wait(8 * WHOLE_S) == 0, job.lines
    return lines_of_program(job)


@pytest.fixture(autouse=True)
def space(pool):
    pool.lend("large", 512)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("mode", "hidden"),
    [("stress", ""), *(pytest.param(*each, marks=pytest.mark.long) for each in [("on", ""), ("stress", "after-6.1")])],
)
def test_cases_give_their_native_output(pool, program, mode, hidden):
    names = [name for name in natively(program) if not name.startswith("reported_")]
    native = natively("sh", "-c", EACH, program, *names)
    assert native.count("status 0") == len(names) > 20
    assert output_of(pool, "sh", "-c", EACH, program, *names, mode=mode, hidden=hidden) == native


@pytest.mark.timeout(600)
def test_cases_give_their_native_output_before_paging_starts(pool, program):
    names = [name for name in natively(program) if not name.startswith("reported_")]
    command = ["env", "JOB_FITS=1", "sh", "-c", EACH, program, *names]
    assert output_of(pool, *command, local="2GiB") == natively(*command)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 9))])
def test_paging_starts_inside_every_kind_of_call(pool, tmp_path, seed):
    program = str(tmp_path / "starts")
    subprocess.run(["cc", "-O1", "-pthread", PROGRAMS / "paging_starts.c", "-o", program], check=True)
    assert output_of(pool, "timeout", "-s", "KILL", "60", program, str(seed), local="128MiB") == ["ok"]


@pytest.mark.skipif(shutil.which("strace") is None, reason="needs strace")
@pytest.mark.parametrize("linkage", ["-fplt", "-fno-plt"])
def test_calls_on_files_do_not_trap_before_paging_starts(pool, tmp_path, linkage):
    if "fsgsbase" not in Path("/proc/cpuinfo").read_text():
        pytest.skip("direct calls need the FSGSBASE instructions")
    program = build_cases(tmp_path, linkage)
    trace = ["strace", "-o", str(tmp_path / "trace"), "-e", "trace=none", "-e", "signal=SIGSYS"]
    output_of(pool, "env", "JOB_FITS=1", *trace, program, "common_calls_on_files", local="2GiB")
    traps = Counter(re.findall(r"si_syscall=__NR_(\w+)", (tmp_path / "trace").read_text()))
    assert [call for call, count in traps.items() if count >= 100] == ["getppid"]


def test_direct_calls_leave_hooks_in_place(pool, tmp_path):
    hooked, library, versions = (tmp_path / name for name in ("hooked", "wrapper.so", "versions"))
    versions.write_text("GLIBC_2.2.5 { global: write; local: *; };")
    compile_ = ["cc", "-fPIC", "-pthread", PROGRAMS / "hooked_write.c", "-o"]
    subprocess.run([*compile_, hooked, "-pie", "-Wl,-z,lazy"], check=True)
    subprocess.run([*compile_, library, "-shared", "-DLIBRARY", f"-Wl,--version-script={versions}"], check=True)
    command = ["sh", "-c", '"$0"; "$0" slot; LD_PRELOAD="$LD_PRELOAD $1" "$0"', str(hooked), str(library)]
    assert output_of(pool, *command, local="2GiB") == natively(*command) == ["plain", "hooked", "hooked"]


SAME_ADDRESS = """
#include <dlfcn.h>
#include <pthread.h>
#include <unistd.h>
static void *nothing(void *unused) { return unused; }
int main(void) {
    pthread_t thread;
    if (pthread_create(&thread, 0, nothing, 0) || pthread_join(thread, 0)) return 1;
    return write(1, (void *)write == dlsym(RTLD_DEFAULT, "write") ? "same\\n" : "new!\\n", 5) < 0;
}
"""


@pytest.mark.parametrize("linkage", ["-fno-plt", "-mcmodel=large"])
def test_direct_calls_change_no_address_of_a_function(pool, tmp_path, linkage):
    program = str(tmp_path / "compares")
    compile_ = ["cc", "-D_GNU_SOURCE", "-fPIE", "-pie", linkage, "-pthread", "-xc", "-", "-ldl", "-o", program]
    subprocess.run(compile_, input=SAME_ADDRESS, text=True, check=True)
    assert output_of(pool, program, local="2GiB") == natively(program) == ["same"]


OVERLAPPING_WRITES = """
import os, sys
SIZE = 24 << 20
for turn in range(6):
    path, (go, gone), (ready, waiting) = f"{sys.argv[1]}/{turn}", os.pipe(), os.pipe()
    for mark in (b"a", b"b"):
        if not os.fork():
            record, file = mark * SIZE, os.open(path, os.O_WRONLY | os.O_CREAT)
            os.close(gone), os.close(waiting), os.read(go, 1)
            os._exit((os.pwrite(file, record, 0) if turn % 2 else os.write(file, record)) != SIZE)
    os.close(waiting), os.read(ready, 1), os.close(gone)
    assert (os.wait()[1], os.wait()[1]) == (0, 0)
    with open(path, "rb") as file:
        print(len({piece[0] for piece in iter(lambda: file.read(1 << 19), b"")}))
    os.unlink(path)
"""


def test_overlapping_large_writes_leave_one_whole_record(pool, tmp_path):
    command = [sys.executable, "-c", OVERLAPPING_WRITES, str(tmp_path)]
    if natively(*command) != ["1"] * 6:
        pytest.skip("this file system mixes them natively")
    assert output_of(pool, *command, local="128MiB") == ["1"] * 6


def test_calls_race_with_ordinary_eviction(pool, program):
    command = ["sh", "-c", EACH, program, "reads_race_with_eviction", "paging_begins_during_a_call"]
    native = natively(*command)
    assert native.count("status 0") == 2
    assert output_of(pool, *command) == native


def test_request_for_the_evictor_does_not_deadlock_while_paging_begins(pool, tmp_path):
    subprocess.run(["cc", "-pthread", PROGRAMS / "paging_begins.c", "-o", tmp_path / "begins"], check=True)
    lines = output_of(pool, "timeout", "-s", "KILL", "100", str(tmp_path / "begins"), mode="stress", local="48MiB")
    assert [line for line in lines if "the local memory limit is exceeded" not in line] == ["4000"]


@pytest.mark.parametrize(
    ("case", "cause"),
    [
        ("reported_unknown_ioctl", "ioctl 0x8904 on socket:"),
        ("reported_in_forked_child", "ioctl 0x8904"),
        ("reported_raw_clone", "`clone`"),
    ],
)
def test_what_cannot_be_pinned_brings_all_memory_back(pool, program, case, cause):
    lines = output_of(pool, program, case)
    (warning,) = [line for line in lines if line.startswith("weft:")]
    assert all(words in warning for words in ("stays local", cause, REMEDY)), warning
    assert [line for line in lines if line != warning] == natively(program, case)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root for a cgroup")
def test_without_space_an_unknown_ioctl_fails_and_a_raw_clone_stops_the_program(pool, program):
    group = new_group(f"weft-test-{os.getpid()}")
    group.make(96 << 20)
    try:
        script = f'echo $$ > {group.folder}/cgroup.procs && exec "$0" reported_too_large'
        job = start(pool, "sh", "-c", script, program)
        assert job.wait(WHOLE_S) == 125, job.lines
    finally:
        group.end()
    refusal, result, difference, stop = lines_of_program(job)
    assert all(words in refusal for words in ("refuses ioctl 0x8904", "do not fit", REMEDY)), refusal
    assert (int(result.split()[-1]), difference.split()[-1]) == (-errno.ENOTTY, "0")
    assert all(words in stop for words in ("is stopped", "do not fit", "`clone`", REMEDY)), stop


def test_program_is_stopped_if_a_later_child_could_read_zeros(pool, program):
    if needs_gate():
        pytest.skip("the gate sees every fork, so it needs no such advice")
    job = start_privileged(pool, *ANNOUNCED, program, "reported_failed_fork_advice")
    assert job.wait(WHOLE_S) == 125, job.lines
    assert any("cannot be withheld from forked children" in line for line in job.lines), job.lines


def test_efault_with_readable_buffers_is_reported_once(pool, program):
    warning, *lines = output_of(pool, program, "reported_fault")
    assert "the system call uname has failed with EFAULT, and the program has got that error" in warning
    assert "vm.unprivileged_userfaultfd=1" in warning
    assert lines == natively(program, "reported_fault")


def test_refused_calls_fail_with_an_error_and_a_remedy(pool, program):
    ring, ring_result, other, other_result = output_of(pool, program, "reported_refusals")
    assert ("io_uring_setup" in ring, "process_vm_readv" in other, REMEDY in ring) == (True, True, True)
    assert (ring_result.split()[-1], other_result.split()[-1]) == ("-38", "-1")


def test_loaded_library_may_start_a_thread_past_the_wrapper(pool):
    start_thread = "c = ctypes.CDLL('libc.so.6'); c.pthread_create(ctypes.byref(ctypes.c_long()), None, c.pause, None)"
    code = f"import ctypes; {start_thread}; data = b'x' * (128 << 20); print(data.count(b'x') >> 20)"
    assert output_of(pool, sys.executable, "-c", code, local="64MiB") == ["128"]


@pytest.mark.parametrize(
    ("obstacle", "cause"),
    [
        ("syscall(SYS_arch_prctl, ARCH_SET_GS, environ)", "GS register"),
        (
            '((int (*)(...))dlsym(RTLD_DEFAULT, "clone"))(pause, malloc(65536) + 65536, 0x10f00, 0) < 0',
            "it has a thread",
        ),
    ],
)
def test_process_that_cannot_enter_the_gate_is_not_paged(pool, tmp_path, obstacle, cause):
    headers = ("asm/prctl.h", "dlfcn.h", "stdlib.h", "string.h", "sys/syscall.h", "unistd.h")
    code = f"int main(void) {{ return {obstacle} || !memset(malloc(64 << 20), 1, 64 << 20); }}"
    flags = ["-std=gnu23", "-D_GNU_SOURCE", *(f"-include{header}" for header in headers)]
    subprocess.run(["cc", *flags, "-xc", "-", "-o", tmp_path / "program"], input=code.encode(), check=True)
    (warning,) = output_of(pool, str(tmp_path / "program"))
    assert all(words in warning for words in ("stays local", cause, REMEDY)), warning


def test_kernel_without_dispatch_is_refused_with_a_remedy(pool):
    job = start(pool, "true", hidden="dispatch")
    assert job.wait(WHOLE_S) == 1
    assert all(words in job.last_line for words in ("Linux 5.11", REMEDY)), job.lines
