"""Mapped regions and `start_pager` where userfaultfd is unavailable, as in a default container."""

import os
import signal
import subprocess
import sys
import textwrap

import pytest

from tests.process.conftest import COORDINATOR, MIB, PROGRAMS, content_of, first_offset_at
from tests.process.pager.test_pager import register

pytestmark = pytest.mark.process

PREAMBLE = """
import ctypes, faulthandler, hashlib, mmap, os, signal, subprocess, numpy as np, weft
from weft.runtime.memfd import create_memfd
cluster = weft.connect()
content = hashlib.shake_256(b"weft").digest(4 << 20)
"""


def python(pool, *arguments, status=0, timeout_s=100):
    settings = {"WEFT_SECRET": pool.secret, "WEFT_HIDE_KERNEL_FEATURES": "userfaultfd", "WEFT_TRANSPORT": "tcp"}
    environment = os.environ | settings | {COORDINATOR: pool.url}
    command = [sys.executable, "-u", *map(str, arguments)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=timeout_s, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done


def run(pool, program, status=0):
    return python(pool, "-c", PREAMBLE + textwrap.dedent(program), status=status)


@pytest.fixture
def data(pool):
    return pool.filled("data", content_of(4 * MIB))


def test_random_writes_of_eight_threads_survive_eviction(pool):
    assert python(pool, PROGRAMS / "random_writes.py", 24, 8, 600).stdout.startswith("correct")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_random_writes_to_gigabytes_stay_below_the_limit_on_mappings(pool):
    pool.lend("large", 4608)
    assert python(pool, PROGRAMS / "random_writes.py", 4096, 1024, 60_000, timeout_s=1700).stdout.startswith("correct")


@pytest.mark.parametrize("before", ["", "faulthandler.enable()"])
def test_faulthandler_reports_only_real_crashes(pool, data, before):
    program = f"""
        {before}
        buffer = cluster.region("data").attach("read").buffer
        steps = faulthandler.enable, lambda: subprocess.run("true"), faulthandler.disable, faulthandler.enable
        for index, step in enumerate(steps):
            step()
            print(buffer[index << 20] == content[index << 20])
        subprocess.run("true")
        ctypes.string_at(0)
    """
    done = run(pool, program, -signal.SIGSEGV)
    assert done.stdout == "True\n" * 4
    assert done.stderr.count("Fatal Python error: Segmentation fault") == 1


def test_forked_child_reads_sealed_regions_and_cannot_touch_writable_ones(pool, data):
    program = """
        sealed = cluster.region("data").attach("read").buffer
        own = cluster.region("own", size="2MiB").attach("exclusive").buffer
        own[0] = sealed[0]
        if not (child := os.fork()):
            signal.signal(signal.SIGSEGV, signal.SIG_DFL)  # PyTorch's DataLoader replaces the handler too.
            print(sealed == content)
            print(own[0])
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), own[0] == content[0], sealed == content)
    """
    done = run(pool, program)
    assert done.stdout == f"True\n{-signal.SIGBUS} True True\n"
    assert "not inherited across fork" in done.stderr


def test_page_of_a_killed_lender_is_an_error_and_then_sigbus(pool, data):
    lost, kept = (first_offset_at(data, node) for node in "ab")
    program = f"""
        memory = cluster.region("data").attach("read")
        faulthandler.enable()
        os.kill({pool.nodes["a"].child.pid}, signal.SIGKILL)
        while "zombie" not in open("/proc/{pool.nodes["a"].child.pid}/status").read():
            os.sched_yield()
        try:
            memory.read({lost}, 1)
        except weft.errors.PageUnavailable:
            print(memory.buffer[{kept}] == content[{kept}])
        print(memory.buffer[{lost}])
    """
    done = run(pool, program, -signal.SIGBUS)
    assert done.stdout == "True\n"
    assert done.stderr.index("weft: page lost") < done.stderr.index("Fatal Python error: Bus error")


def test_system_call_needs_a_prefetch(pool, data):
    program = """
        memory, (reader, writer) = cluster.region("data").attach("private"), os.pipe()
        memory.prefetch(0, 100)
        print(os.read(reader, os.write(writer, memory.buffer[:100])) == content[:100])
        os.write(writer, memory.buffer[-100:])
    """
    done = run(pool, program, 1)
    assert done.stdout == "True\n"
    assert "prefetch()" in done.stderr


def test_read_of_a_file_reports_where_it_stopped(pool, data):
    program = """
        memory, file = cluster.region("data").attach("private"), create_memfd("ones")
        os.write(file, ones := b"\\1" * len(content))
        memory.prefetch(0, 100)
        count = os.preadv(file, [memory.buffer], 0)
        try:
            (buffered := open(file, "rb")).seek(0)
            buffered.readinto(memory.buffer)
        except OSError as error:
            print(error.strerror, 0 < count < len(content), memory.buffer == ones[:count] + content[count:])
    """
    assert run(pool, program).stdout == "Bad address True True\n"


def test_array_is_copied_if_it_fits_and_paged_otherwise(pool, data):
    program = """
        x = cluster.array("x", (4, 4 << 20), "u1")
        for row in range(4):
            x[row] = cluster.region("data").attach("read").numpy()
        x.seal()
        with open(create_memfd("out"), "wb", buffering=0) as file:
            print(file.write(x.map()) == x.nbytes)
        print(x.map(local="8MiB").tobytes() == content * 4)
    """
    assert run(pool, program).stdout == "True\nTrue\n"


@pytest.mark.parametrize("sharing", ["MAP_PRIVATE", "MAP_SHARED"])
def test_pagers_exchange_pages(pool, sharing):
    program = f"""
        size = 1 << 20
        first, second = (mmap.mmap(-1, size, flags=mmap.{sharing}) for _ in range(2))
        with weft.start_pager(first, size, 0, 2, {pool.url!r}) as owner:
            first[: size // 2] = content[: size // 2]
            for page in range(128, 256):
                owner.claim_page(page)  # These are served without having been touched.
            with weft.start_pager(second, size, 1, 2, {pool.url!r}) as reader:
                for page in range(256):
                    reader.set_owner(page, weft.Remote(0))
                print(second[:] == content[: size // 2] + bytes(size // 2))
        print(first[:] == second[:])
    """
    register(pool, 0, 1)
    assert run(pool, program).stdout == "True\nTrue\n"


def test_pager_keeps_shared_content_that_this_process_has_not_touched(pool):
    program = f"""
        file = create_memfd("shared")
        memory = mmap.mmap(file, os.write(file, content))
        with weft.start_pager(memory, len(content), 0, 1, {pool.url!r}):
            memory[8192] = content[8192]
        print(memory[:] == content)
    """
    register(pool, 0)
    assert run(pool, program).stdout == "True\n"


def test_library_loaded_after_attaching_cannot_replace_a_childs_handler(pool, data, tmp_path):
    source = "#include <signal.h>\n#include <unistd.h>\nvoid install(void) { signal(SIGSEGV, _exit); }"
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "late.so"], input=source.encode(), check=True
    )
    program = f"""
        buffer = cluster.region("data").attach("read").buffer
        library = ctypes.CDLL("{tmp_path}/late.so")
        if not os.fork():
            library.install()
            print(bytes(buffer) == content)
            ctypes.string_at(0)
        print(os.waitstatus_to_exitcode(os.wait()[1]))
    """
    assert run(pool, program).stdout == f"True\n{signal.SIGSEGV}\n"


@pytest.mark.parametrize("scope", ["RTLD_LOCAL", "RTLD_DEEPBIND"])
def test_library_loaded_after_attaching_reads_the_right_bytes(pool, data, tmp_path, scope):
    source, library = PROGRAMS / "late_library.c", tmp_path / "late.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-pthread", source, "-ldl", "-o", library], check=True)
    names = [
        "protected",
        "protected_with_key",
        "protected_through_dlsym",
        "with_own_handler",
        "in_thread_without_signals",
    ]
    program = f"""
        arrays = {{name: cluster.region("data").attach("private").numpy() for name in {names}}}
        library = ctypes.CDLL("{library}", os.{scope})
        for name, array in arrays.items():
            (function := library[name]).restype = ctypes.c_size_t
            print(function(ctypes.c_void_p(array.ctypes.data), ctypes.c_size_t(array.size)) == sum(content))
    """
    assert run(pool, program).stdout == "True\n" * len(names)
