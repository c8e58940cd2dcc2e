"""Pages that no lender takes go to a local disk. The tests damage its files, truncate them, or limit their size."""

import ctypes
import fcntl
import mmap
import os
import random
import re
import resource
import signal
import struct
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, PROGRAMS, lines_of_program, stop
from tests.process.run.test_failing_jobs import finish, start
from tests.process.run.test_failing_jobs import in_200_mib as in_200_mib
from tests.process.run.test_failing_jobs import pytestmark as of_jobs
from tests.process.run.test_gate import WITHOUT_PRIVILEGES
from tests.process.run.test_outages import build_growing, outage
from tests.process.run.test_preload import WHOLE_S
from weft.jobs.disk import Disk

pytestmark = of_jobs
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can open the files of `weft run`")

MIB = 1 << 20
RWF_NOWAIT = 8
LOST = 128 + signal.SIGBUS
ALONE = "--local 24MiB --remote 0"
STEPPED = (sys.executable, "-W", "ignore", str(PROGRAMS / "stepped_job.py"))


@pytest.fixture
def folder(tmp_path):
    if (disk := Disk([tmp_path])).find_space() is None:
        pytest.skip(disk.describe_lack())
    return tmp_path


def run(pool, folder, options, *steps, **keywords):
    job = start(pool, f"{options} --disk {folder}", *STEPPED, **keywords)
    do(job, *steps)
    return job


def do(job, *steps):
    for step in steps:
        job.say(step)
        job.line_with("done", 4 * WHOLE_S)


def end(job, status=0, last="exit"):
    """The job's messages."""
    job.say(last)
    return "\n".join(line for line in finish(job, status) if line != "done")


def files_of(job, folder):
    files = []
    for descriptor in Path(f"/proc/{job.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if descriptor.readlink().parent == folder and descriptor.stat().st_size > MIB:
                files.append(descriptor)
    return files


def used_bytes(files):
    total = 0
    for file in files:
        with suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


def overwrite(file, content, offset=0):
    with file.open("r+b", buffering=0) as opened:
        os.pwrite(opened.fileno(), content, offset)
        os.fsync(opened.fileno())


def limit_file_size(job):
    """Writes beyond the first 4 MiB of a file then fail. The mailbox of a new process is a smaller file."""
    resource.prlimit(job.pid, resource.RLIMIT_FSIZE, (4 * MIB, 4 * MIB))


@pytest.mark.parametrize("hidden", [WITHOUT_PRIVILEGES, f"after-6.1,{WITHOUT_PRIVILEGES}"], ids=["move", "copy"])
def test_job_that_forks_needs_no_cluster(pool, folder, hidden):
    job = run(pool, folder, f"-v {ALONE}", "grow 96", "fork", "rewrite", "check", hidden=hidden)
    said = end(job)
    assert f"on the disk of {folder}, because the job has no lenders" in said
    assert "exceeded" not in said


def test_summary_estimates_less_paging_with_more_memory(pool, folder):
    said = end(run(pool, folder, "-v --local 60MiB --remote 0", "grow 96", "fork", "rewrite", "check"))
    found = re.search(r"each page ([\d.]+) times; .* roughly ([\d.]+) MiB, .* half more ([\d.]+) MiB", said)
    assert float(found[1]) > 1
    assert float(found[2]) > float(found[3]) > 0


def test_single_pages_return_from_the_disk(pool, folder):
    said = end(run(pool, folder, f"-v {ALONE}", "grow 64", "sample", "rewrite", "sample"))
    faults = re.search(r"and ([\d,]+) were remote or on disk", said)
    assert int(faults[1].replace(",", "")) > 1000


def reads_quickly_without_blocking(folder):
    """Whether half of the direct reads of a page take less than half the time that the pager allows."""
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file, mmap.mmap(-1, 4096) as page:
        file.write(os.urandom(4096))
        os.fsync(file.fileno())
        fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT)
        # Pythons built against an old glibc refuse the flags of `os.preadv`.
        read, quick = ctypes.CDLL(None).preadv2, 0
        vector = struct.pack("PN", ctypes.addressof(ctypes.c_char.from_buffer(page)), 4096)
        for _ in range(100):
            began_s = time.monotonic()
            if read(file.fileno(), vector, 1, ctypes.c_long(0), RWF_NOWAIT) == 4096:
                quick += time.monotonic() - began_s < 0.0005
    return quick >= 50


def results_of_native_aio(job):
    """Those in its rings. After a header of 32 bytes, each has the `struct io_event` of the latest requests."""
    results = []
    maps = Path(f"/proc/{job.pid}/maps").read_text()
    for addresses in re.findall(r"^(\w+)-(\w+) .* /\[aio\]", maps, re.MULTILINE):
        first, last = (int(address, 16) for address in addresses)
        with Path(f"/proc/{job.pid}/mem").open("rb", buffering=0) as memory:
            events = os.pread(memory.fileno(), last - first, first)[32:]
        results += [result for _, request, result, _ in struct.iter_unpack("QQqq", events) if request]
    return results


@needs_root
def test_single_pages_are_read_with_native_aio(pool, folder):
    if not Path("/proc/sys/fs/aio-max-nr").exists() or not reads_quickly_without_blocking(folder):
        pytest.skip("needs a kernel with AIO, and a disk that reads a page within 0.5 ms and without blocking")
    job = run(pool, folder, ALONE, "grow 64", "sample")
    results = results_of_native_aio(job)
    assert sum(result >= 4096 for result in results) > 50, results
    end(job)


def test_job_of_eight_times_its_cgroup_finishes(pool, folder, in_200_mib):
    assert end(run(pool, folder, "--remote 0", "grow 1600", "check", first=in_200_mib)) == ""


def test_oom_kill_names_the_lack_of_space(pool, in_200_mib):
    job = start(pool, "--remote 0 --disk off", *STEPPED, first=in_200_mib)
    do(job, "grow 130")
    job.say("grow 300")
    assert job.wait(4 * WHOLE_S) in (137, -signal.SIGKILL)
    assert "could not be evicted: the job has no lenders" in lines_of_program(job)[-1], job.lines


@needs_root
def test_file_is_nameless_encrypted_uncached_and_freed(pool, folder):
    job = run(pool, folder, ALONE, "grow 160")
    files = files_of(job, folder)
    assert len(files) >= 3
    assert list(folder.iterdir()) == []
    for file in files:
        flags = (file.parent.with_name("fdinfo") / file.name).read_text().split()[3]
        assert int(flags, 8) & os.O_DIRECT
    stored = files[0].read_bytes()
    assert stored.count(0) < len(stored) // 2
    assert b"a marker in every page" not in stored
    do(job, "free")
    wait_until(lambda: used_bytes(files_of(job, folder)) < 24 * MIB, deadline_s=WHOLE_S)
    do(job, "grow 96", "check")
    end(job)


@needs_root
@pytest.mark.parametrize("fault", ["noise", "older", "truncated"])
def test_damaged_page_is_an_error(pool, folder, fault):
    job = run(pool, folder, ALONE, "grow 48")
    file = files_of(job, folder)[0]
    if fault == "older":
        before = file.read_bytes()
        do(job, "rewrite", "rewrite")
        overwrite(file, before)
    elif fault == "noise":
        overwrite(file, os.urandom(64 * MIB))
    else:
        os.truncate(file, 0)
    said = end(job, LOST, "check")
    # A later write can extend a truncated file again, and its holes then read as zeros.
    causes = ["it returned different data than was stored", *["a read has failed"] * (fault == "truncated")]
    assert any(f"the disk of {folder}: {cause}" in said for cause in causes), said
    assert "--replicas" not in said


@needs_root
def test_damaged_page_is_an_error_amid_small_reads(pool, folder):
    job = run(pool, folder, ALONE, "grow 64", "sample")
    for file in files_of(job, folder):
        # The job may release an empty file meanwhile.
        with suppress(FileNotFoundError), file.open("r+b", buffering=0) as opened:
            for offset in range(0, file.stat().st_size, MIB):
                os.pwrite(opened.fileno(), os.urandom(4096), offset)
            os.fsync(opened.fileno())
    assert f"the disk of {folder}: it returned different data than was stored" in end(job, LOST, "sample")


def test_failed_write_loses_nothing(pool, folder):
    job = run(pool, folder, ALONE, "grow 32")
    limit_file_size(job)
    do(job, "grow 48", "check")
    said = end(job)
    assert f"no more pages to the disk of {folder}: a write has failed: File too large" in said
    assert "the local memory limit is exceeded" in said


def test_job_fills_the_pool_then_the_disk_then_a_new_lender(own_pool, folder):
    own_pool.lend("first", 64)
    job = run(own_pool, folder, "-v --local 24MiB", "grow 128")
    own_pool.lend("later", 512)
    # On a busy machine, a request may be late and go to the disk.
    for _ in range(8):
        do(job, "grow 64")
        if own_pool.cluster.capacity().free_bytes <= 448 * MIB:
            break
    else:
        pytest.fail("the job took nothing of the new lender")
    do(job, "check")
    assert f"on the disk of {folder}" in end(job)


def test_job_uses_its_quota_and_continues_on_the_disk(own_pool, folder):
    def held_bytes():
        return own_pool.cluster.ask(own_pool.cluster.coordinator.quotas()).users[0].held_bytes

    own_pool.lend("a", 256)
    own_pool.cluster.region("kept", size=4 * MIB)
    own_pool.command("quota", "set", "--default", "30MiB")
    job = run(own_pool, folder, "--local 24MiB", "grow 192")
    # On a busy machine, a request may be late and go to the disk.
    wait_until(lambda: held_bytes() == 30 * MIB)
    do(job, "check")
    said = end(job)
    assert said.count(f"the job continues on the disk of {folder}, because ") == 1, said
    assert re.search(rf"quota of 30.0 MiB .* run/[^/ ]+-{job.pid}-\w+ \(26.0 MiB\), kept \(4.0 MiB\)", said), said
    assert "exceeded" not in said


def test_top_shows_a_job_that_is_only_on_its_disk(own_pool, folder):
    def listed():
        return own_pool.cluster.ask(own_pool.cluster.coordinator.overview()).jobs

    own_pool.lend("a", 64)
    own_pool.cluster.region("all", size=64 * MIB)
    job = run(own_pool, folder, "--local 24MiB", "grow 64")
    [row] = wait_until(lambda: [row for row in listed() if row.disk_bytes > 32 * MIB])
    assert row.holder.endswith(f":{job.pid}")
    assert row.command in own_pool.command("top").stdout
    end(job)
    # The coordinator keeps a silent job for 30 s.
    wait_until(lambda: not listed(), deadline_s=15)


@pytest.mark.parametrize("first_mib", ["0", "40"], ids=["without a region", "with a region"])
def test_job_grows_while_its_cluster_is_unreachable(own_pool, folder, first_mib):
    own_pool.lend("a", 512)
    job = start(own_pool, f"-v --local 24MiB --disk {folder}", build_growing(folder), first_mib)
    job.line_with("filled", WHOLE_S)
    with outage(own_pool):
        job.say("go")
        job.line_with("grown", 2 * WHOLE_S)
    said = "\n".join(finish(job))
    assert f"on the disk of {folder}" in said
    assert "exceeded" not in said


def test_small_limit_on_file_sizes_leaves_the_disk_usable(pool, folder):
    assert end(run(pool, folder, ALONE, "grow 64", "check", first="ulimit -f 60000")) == ""


def test_late_region_serves_the_next_request(own_pool, folder):
    own_pool.lend("a", 512)
    job = run(own_pool, folder, "--local 24MiB", "grow 1")
    with outage(own_pool):
        do(job, "grow 24")
    [late] = wait_until(own_pool.cluster.regions, deadline_s=WHOLE_S)
    wait_until(lambda: own_pool.cluster.regions()[0].info.attachments, deadline_s=WHOLE_S)
    do(job, "grow 128", "check")
    assert late.name in [region.name for region in own_pool.cluster.regions()]
    end(job)


def test_job_starts_while_its_coordinator_is_down(own_pool, folder):
    own_pool.crew._children[0].kill()
    job = run(own_pool, folder, "--local 24MiB", "grow 64", "check")
    assert "uses the local disk until its cluster answers" in end(job)


def test_job_starts_while_its_coordinator_hangs(own_pool, folder):
    own_pool.lend("a", 64)
    stop(coordinator := own_pool.crew._children[0])
    try:
        job = run(own_pool, folder, "--local 24MiB", "grow 64", "check")
        # A quick job would end before its request has timed out.
        wait_until(lambda: any("uses the local disk until its cluster answers" in line for line in job.lines))
        end(job)
    finally:
        coordinator.process.send_signal(signal.SIGCONT)


def test_job_starts_before_the_first_node_has_joined(own_pool, folder):
    job = run(own_pool, folder, "--local 24MiB", "grow 64", "check")
    assert "uses the local disk until its cluster answers" in end(job)


def test_folder_in_memory_is_refused(pool):
    [refusal] = finish(start(pool, "--disk /dev/shm", "true"), 1)
    assert "/dev/shm: this directory is on an in-memory file system" in refusal


FAULTS = ("kill lender", "kill coordinator", "damage", "truncate", "fill disk")
CAUSES = ("the disk of", "lender ")


@needs_root
@pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 30))])
def test_random_faults_give_the_right_result_or_their_cause(own_pool, folder, seed):
    rng = random.Random(seed)
    for name in ("a", "b"):
        own_pool.lend(name, 32)
    options = f"--local 24MiB --outage-timeout 5 --replicas {rng.choice([1, 2])}"
    job = run(own_pool, folder, options, "grow 112")
    faults = rng.sample(FAULTS, 2)
    for fault in faults:
        file = rng.choice(files_of(job, folder))
        match fault:
            case "kill lender":
                own_pool.nodes[rng.choice("ab")].child.kill()
            case "kill coordinator":
                own_pool.crew._children[0].kill()
            case "damage":
                overwrite(file, rng.randbytes(8), rng.randrange(32 * MIB))
            case "truncate":
                os.truncate(file, rng.randrange(64 * MIB))
            case "fill disk":
                limit_file_size(job)
    for step in (*rng.sample(["fork", "grow 32", "rewrite", "sample"], 4), "check", "exit"):
        job.say(step)
    status = job.wait(8 * DEADLINE_S)
    assert "wrong data" not in job.lines
    if status == 0:
        assert job.lines.count("done") == 6, job.lines
    else:
        assert status == LOST, job.lines
        assert any("page lost" in line and cause in line for line in job.lines for cause in CAUSES), job.lines
        assert {"damage", "truncate", "kill lender"} & set(faults), job.lines
