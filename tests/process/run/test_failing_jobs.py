"""A job under `weft run` does not die needlessly, fail without a message, or succeed after it has lost memory."""

import os
import re
import shlex
import signal
import subprocess
import sys

import pytest

from tests.process.conftest import PROGRAMS, lines_of_program
from tests.process.run.filling_programs import FILL_UNPAGED
from tests.process.run.test_gate import WITHOUT_PRIVILEGES
from tests.process.run.test_gate import pytestmark as of_gate
from tests.process.run.test_preload import WHOLE_S
from weft.config.cluster_variables import COORDINATOR
from weft.jobs.swap.control_group import new_group

pytestmark = [*of_gate, pytest.mark.timeout(600)]

FILL = "import os, random, sys; data = random.Random(0).randbytes(1 << 20) * {}\n"
THROUGH_SHELL = "import os, sys; os.execvp('sh', ['sh', '-ec', sys.argv[1] + '; exec \"$@\"', 'sh', *sys.argv[2:]])"


def start(pool, options, *command, first="true", hidden=WITHOUT_PRIVILEGES):
    """The shell command `first` runs in the process that becomes `weft run`."""
    run = [sys.executable, "-m", "weft.cli", "run", "--library", *options.split(), "--", *command]
    settings = {"WEFT_HIDE_KERNEL_FEATURES": hidden, COORDINATOR: pool.url, "WEFT_TRANSPORT": "tcp"}
    return pool.crew.start("job", "-c", THROUGH_SHELL, first, *run, environment=settings)


def finish(job, status=0):
    assert job.wait(4 * WHOLE_S) == status, job.lines
    return lines_of_program(job)


@pytest.fixture
def in_200_mib(pool):
    yield from enter_cgroup(pool, 200 << 20)


@pytest.fixture
def in_400_mib(pool):
    pool.lend("larger", 1024)
    yield from enter_cgroup(pool, 400 << 20)


def enter_cgroup(pool, size):
    """The command that enters a cgroup of that size."""
    if os.geteuid() != 0:
        pytest.skip("needs root for a cgroup")
    pool.lend("large", 512)
    group = new_group(f"weft-test-{os.getpid()}")
    group.make(size)
    # Other tests add swap areas, and `make` prepares a group for them.
    for name, value in [("swappiness", 0), ("oom_control", 0), ("swap.max", 0), ("max", size), ("high", "max")]:
        if (path := group.folder / f"memory.{name}").exists():
            path.write_text(str(value))
    yield f"echo $$ >{group.folder}/cgroup.procs"
    group.end()


@pytest.mark.parametrize("hidden", [WITHOUT_PRIVILEGES, ""], ids=["gate", "privileged"])
def test_job_that_ignores_a_write_from_lost_memory_fails(pool, tmp_path, hidden):
    os.mkfifo(tmp_path / "go")
    source = """int main(void) {
        long *data = malloc(48 << 20), file = creat("result", 0600);
        for (long at = 0; at < 6 << 20; at++) data[at] = random() << 33 ^ random();
        write(1, "full\\n", 5), open("go", O_RDONLY), write(file, data, 48 << 20), _exit(0);
    }"""
    headers = [f"-include{name}.h" for name in ("fcntl", "stdlib", "unistd")]
    subprocess.run(["cc", *headers, "-xc", "-", "-o", tmp_path / "save"], input=source.encode(), check=True)
    job = start(pool, "--local 16MiB", "sh", "-c", "./save; true", first=f"cd {tmp_path}", hidden=hidden)
    job.line_with("full", WHOLE_S)
    for node in pool.nodes.values():
        node.child.kill()
    (tmp_path / "go").write_text("")
    assert any("exited with 0 after it had needed a lost page" in line for line in finish(job, 128 + signal.SIGBUS))


def test_job_of_the_readme_is_rescued(pool, in_200_mib):
    (code,) = re.findall(r"echo '(.+)' > mean.py", (PROGRAMS.parents[2] / "README.md").read_text())
    command = (sys.executable, "-c", code.replace("125_000_000", "30_000_000"))
    finish(pool.crew.start("native", "-c", THROUGH_SHELL, in_200_mib, *command), -signal.SIGKILL)
    assert "0.5" in finish(start(pool, "", *command, first=in_200_mib))


def test_jobs_that_start_together_share_their_cgroup(pool, in_400_mib):
    code = FILL.format(250) + "assert data.count(data[: 1 << 20]) == 250"
    jobs = [start(pool, "", sys.executable, "-c", code, first=in_400_mib) for _ in range(3)]
    for job in jobs:
        finish(job)


# It reads its memory until the file exists, and then until most of its memory is local again.
HOLD = """
print("full", flush=True)
resident_mib = lambda: int(open("/proc/self/statm").read().split()[1]) >> 8
while not os.path.exists(sys.argv[1]):
    __import__("time").sleep(0.05)
while resident_mib() < 220:
    assert data.count(data[: 1 << 20]) == 320
"""


def test_late_job_gets_a_share_of_a_full_cgroup_and_returns_it(pool, in_400_mib, tmp_path):
    first = start(pool, "", sys.executable, "-c", FILL.format(320) + HOLD, str(tmp_path / "done"), first=in_400_mib)
    first.line_with("full", WHOLE_S)
    finish(start(pool, "", sys.executable, "-c", FILL.format(250), first=in_400_mib))
    (tmp_path / "done").touch()
    finish(first)


def test_local_equal_to_the_cgroups_limit_is_lowered(pool, in_200_mib):
    (warning,) = finish(start(pool, "--local 200MiB", sys.executable, "-c", FILL.format(256), first=in_200_mib))
    assert "--local is 200.0 MiB, but this machine or cgroup has 200.0 MiB" in warning


def test_cache_of_file_names_counts_as_free(pool, in_400_mib, tmp_path):
    look = "import os; [os.access(f'{number:0150}', 0) for number in range(800_000)]"
    first = f"{in_400_mib}; cd {tmp_path}; {sys.executable} -c {shlex.quote(look)}"
    said = "\n".join(finish(start(pool, "-v", "true", first=first)))
    assert float(re.search(r"--local is ([\d.]+) MiB", said)[1]) > 150, said


def test_program_is_paged_under_a_limit_on_its_address_space(pool):
    job = start(pool, "-v --local 16MiB", sys.executable, "-c", FILL.format(48), first=f"ulimit -v {70 << 20}")
    assert any("pages were evicted" in line for line in finish(job))


UNPAGED = r"OOM-killed.* python\S* had [\d.]+ MiB that could not be paged: .*private file mapping.*--swap"


def test_oom_kill_names_the_memory_that_was_not_paged(pool, in_200_mib):
    job = start(pool, "--local 64MiB", sys.executable, "-c", FILL_UNPAGED, first=in_200_mib)
    # If the program is slow to exit, Linux 7.3 kills `weft run` too. A shell reports 137 for both.
    victim = {137: r"python\S* was ", -signal.SIGKILL: "the job was probably "}[job.wait(4 * WHOLE_S)]
    assert re.search(victim + UNPAGED, lines_of_program(job)[-1]), job.lines


def test_oom_kill_of_weft_run_itself_is_explained(pool, in_200_mib):
    code = "import os; open(f'/proc/{os.getppid()}/oom_score_adj', 'wb', 0).write(b'1000')" + FILL_UNPAGED
    job = start(pool, "--local 64MiB", sys.executable, "-c", code, first=in_200_mib)
    *_, notice, explanation = finish(job, -signal.SIGKILL)
    assert "`weft run` was killed" in notice
    assert re.search("the job was probably " + UNPAGED, explanation), explanation


def test_other_kill_of_weft_run_is_not_called_an_oom_kill(pool, in_200_mib):
    code = FILL_UNPAGED.replace("range(400)", "range(101)") + "os.kill(os.getppid(), 9); time.sleep(60)"
    job = start(pool, "--local 64MiB", sys.executable, "-c", code, first=in_200_mib)
    assert "`weft run` was killed" in finish(job, -signal.SIGKILL)[-1]


def test_other_kill_is_not_called_an_oom_kill(pool, in_200_mib):
    assert finish(start(pool, "--local 64MiB", "sh", "-c", "sleep 0.3; kill -9 $$", first=in_200_mib), 137) == []


APPEND = "print(open('result', 'ab', 0).write(data) >> 20); print(os.path.getsize('result'))"
SENDMSG = """
import socket, subprocess
ours, theirs = socket.socketpair()
with subprocess.Popen(["wc", "-c"], stdin=theirs), ours:
    print(ours.sendmsg([data]) >> 20)
"""


@pytest.mark.parametrize("save", [APPEND, SENDMSG], ids=["append", "sendmsg"])
def test_one_call_saves_more_than_fits(pool, in_200_mib, tmp_path, save):
    code = FILL.format(224) + save
    job = start(pool, "--local 64MiB", sys.executable, "-uc", code, first=f"{in_200_mib}; cd {tmp_path}")
    assert finish(job) == ["224", str(224 << 20)]


def test_replicas_fill_the_smaller_of_unequal_lenders(pool):
    space_mib = min(member.lend_bytes for member in pool.cluster.describe().members if member.lend_bytes) >> 20
    pool.lend("large", 1024)
    pool.cluster.region("taken", size="8MiB", replicas=2)
    job = start(pool, "--local 16MiB --remote 1GiB --replicas 3", sys.executable, "-c", FILL.format(space_mib - 16))
    assert finish(job) == []


def test_mprotect_during_eviction_by_copying_loses_nothing(pool, tmp_path):
    subprocess.run(["cc", "-O1", "-pthread", PROGRAMS / "protecting.c", "-o", tmp_path / "protecting"], check=True)
    job = start(pool, "--local 16MiB", str(tmp_path / "protecting"), hidden=f"after-6.1,{WITHOUT_PRIVILEGES}")
    assert finish(job)[-1] == "0 wrong pages"
