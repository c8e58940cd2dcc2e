"""Without a disk, a job waits for unreachable memory within its limit. Stopped processes stand for the network here,
and `tests/chaos/outage.py` cuts a real one.
"""

import pickle
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, stop, stopped
from tests.process.run.test_failing_jobs import finish, start
from tests.process.run.test_failing_jobs import pytestmark as of_jobs
from weft.client.regions.region_of_other_process import RemoteRegion
from weft.jobs.outage_notice import OutageNotice
from weft.model.errors import LenderSilent, PageUnavailable

pytestmark = of_jobs

WAITS = "the job waits"
PROGRAM = """
import random, sys, zlib
data = random.randbytes(1 << 20) * 48
print("filled", flush=True)
sys.stdin.readline()
zlib.crc32(data)
"""
# It has no heap of its own that could be remote, so only eviction stops it.
GROWING = """int main(int count, char **sizes) {
    long *data = malloc(160 << 20), at = 0, text[4];
    for (; at < atol(sizes[1]) << 17; at++) data[at] = random() << 33 ^ random();
    if (count > 2 && fork()) return wait(&count), count != 0;
    write(1, text, sprintf((char *)text, "filled %d\\n", getpid())), read(0, text, 1);
    for (; at < 20 << 20; at++) data[at] = random() << 33 ^ random();
    write(1, "grown\\n", 6);
    for (srandom(1), at = 0; at < 20 << 20; at++) if (data[at] != (random() << 33 ^ random())) return 1;
}"""


def build_growing(folder):
    headers = [f"-include{name}.h" for name in ("stdio", "stdlib", "unistd", "sys/wait")]
    subprocess.run(["cc", "-w", *headers, "-xc", "-", "-o", folder / "grow"], input=GROWING.encode(), check=True)
    return str(folder / "grow")


@pytest.fixture
def lenders(own_pool):
    own_pool.lend("a", 512)
    return own_pool


@contextmanager
def outage(pool):
    with ExitStack() as stack:
        for child in pool.crew._children[:2]:
            stack.callback(child.process.send_signal, signal.SIGCONT)
            stop(child)
        yield


def filled(pool, options=""):
    job = start(pool, f"--local 24MiB {options}", sys.executable, "-c", PROGRAM)
    job.line_with("filled", 4 * DEADLINE_S)
    return job


@pytest.mark.parametrize(
    ("arguments", "outage_s"),
    [(["0"], 12), pytest.param(["40"], 90, marks=pytest.mark.long), (["40", "forked"], 12)],
    ids=["without remote memory", "with remote memory", "forked"],
)
def test_growing_job_waits_within_its_limit(lenders, tmp_path, arguments, outage_s):
    """Each outage is long enough that the job exceeds its limit with `--outage-timeout 0`."""
    job = start(lenders, "--local 24MiB --remote 400MiB", build_growing(tmp_path), *arguments)
    status = Path(f"/proc/{job.line_with('filled', 4 * DEADLINE_S).split()[1]}/status")
    limit_mib = 24 + 32  # With the allowance for unpaged memory.
    with outage(lenders):
        job.say("go")
        job.line_with(WAITS, DEADLINE_S)
        time.sleep(outage_s)
        assert int(re.search(r"RssAnon:\s*(\d+)", status.read_text())[1]) < limit_mib << 10
    assert "exceed" not in "".join(finish(job))


@pytest.mark.parametrize(("signalled_s", "is_killed"), [(80, False), (98, True), (101, True)])
def test_signal_counts_from_just_before_the_outage_is_noticed(signalled_s, is_killed):
    kills = []
    notice = OutageNotice(600, lambda _: None, lambda: kills.append(True))
    notice.note_signal(signalled_s)
    for at_s in range(100, 110):
        notice.note(at_s, stalled_s=at_s - 95)
    assert kills == [True] * is_killed


def test_job_that_continues_is_not_said_to_wait():
    said = []
    notice = OutageNotice(600, said.append, lambda: None)
    for at_s in range(100, 120):
        notice.note(at_s, stalled_s=0.1)
    assert said == []
    notice.note(120, stalled_s=7)
    assert WAITS in said[0]


def test_interrupt_kills_a_waiting_job_that_handles_the_signal(lenders):
    job = filled(lenders)
    with outage(lenders):
        job.say("go")
        job.line_with(WAITS, DEADLINE_S)
        job.process.send_signal(signal.SIGINT)
        said = "".join(finish(job, 128 + signal.SIGKILL))
    assert "killing the job" in said
    assert "OOM" not in said


@pytest.mark.parametrize("end", ["killed", "removed", "timeout"])
def test_job_stops_waiting_for_memory_that_is_lost_or_overdue(lenders, end):
    job = filled(lenders, "--outage-timeout 5" if end == "timeout" else "")
    with stopped(lenders, "a"):
        job.say("go")
        job.line_with(WAITS, DEADLINE_S)
        if end == "killed":
            lenders.nodes["a"].child.kill()
        elif end == "removed":
            assert lenders.command("node", "remove", "a", "--force").exit_code == 0
        assert job.wait(2 * DEADLINE_S) == 128 + signal.SIGBUS, job.lines


def test_array_that_waits_out_outages_does_not_wait_for_lost_memory(lenders):
    with weft.connect(lenders.url, secret=lenders.secret, outage_timeout=2_700) as cluster:
        array = cluster.array("x", data=[1, 2])
        assert pickle.loads(pickle.dumps(cluster)).outage_timeout_s == 2_700
        lenders.nodes["a"].child.kill()
        lenders.lend("a")
        with pytest.raises(PageUnavailable, match="is lost"):
            array[:]


def test_region_on_a_lender_that_has_just_died_is_given_up(lenders):
    lenders.nodes["a"].child.kill()
    with pytest.raises(LenderSilent, match="the lender a does not answer"):
        RemoteRegion(lenders.cluster, "region", 8 << 20, replicas=1, say=lambda *_: None)
    wait_until(lambda: not lenders.cluster.regions())
