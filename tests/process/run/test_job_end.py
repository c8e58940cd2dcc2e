"""Processes that outlive the program may finish their work. Idle ones are killed and named."""

import gzip
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from harness.waiting import DEADLINE_S, wait_until
from tests.process.run.test_local_limit import pytestmark as of_library

pytestmark = of_library

Start = Callable[..., "subprocess.Popen[str]"]
SHORTENED = "import weft.jobs.background as it; it._{}; from weft.cli.__main__ import main; main()"
SPIN = "while :; do :; done"


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Runs a script for bash in `tmp_path`. `shortened` replaces one of the times for which the end of a job waits."""
    jobs = []

    def started(script: str, *options: str, shortened: str = "") -> "subprocess.Popen[str]":
        module = ["-c", SHORTENED.format(shortened)] if shortened else ["-m", "weft.cli"]
        command = [sys.executable, *module, "run", "--remote", "0", *options, "--", "bash", "-c", script]
        pipe = subprocess.PIPE
        jobs.append(subprocess.Popen(command, cwd=tmp_path, stdout=pipe, stderr=pipe, text=True, process_group=0))
        return jobs[-1]

    yield started
    for job in jobs:
        with job, suppress(ProcessLookupError):
            os.killpg(job.pid, signal.SIGKILL)


def finish(job: "subprocess.Popen[str]") -> tuple[int, str]:
    _, messages = job.communicate(timeout=DEADLINE_S)
    # A busy machine can make any wait long enough for this notice.
    return job.returncode, re.sub(r"weft: the program has exited; waiting .*\n", "", messages)


def await_exit_of_program(job: "subprocess.Popen[str]") -> None:
    """It has printed its pid."""
    program = Path("/proc", job.stdout.readline().strip())
    wait_until(lambda: not program.exists())


def test_output_through_process_substitution_is_complete(start: Start, tmp_path: Path) -> None:
    assert finish(start("seq 300000 | tee >(gzip >copy.gz) >(sort -r >sorted) >/dev/null; exit 3")) == (3, "")
    assert gzip.decompress((tmp_path / "copy.gz").read_bytes()).count(b"\n") == 300_000
    assert (tmp_path / "sorted").read_text().count("\n") == 300_000


def test_step_in_a_new_session_may_pause_before_it_writes(start: Start, tmp_path: Path) -> None:
    assert finish(start("setsid -f sh -c 'sleep 0.5; echo late >result'")) == (0, "")
    assert (tmp_path / "result").read_text() == "late\n"


@pytest.mark.parametrize("work", ["until ((SECONDS > 1)); do :; done", "head -c 1M /dev/zero"], ids=["CPU", "output"])
def test_work_outlasts_the_wait_for_idle_processes(start: Start, tmp_path: Path, work: str) -> None:
    job = start(f"({work}; touch result) & (sleep 1; touch paused) &", shortened="IDLE_S = 0.3")
    wait_until((tmp_path / "paused").exists)
    assert finish(job) == (0, "")
    assert (tmp_path / "result").exists()


def test_idle_processes_are_killed_and_named_in_one_message(start: Start, tmp_path: Path) -> None:
    idle = "sleep 1000 & yes | tail -f /dev/null & { while :; do :; done; } & kill -STOP $!"
    server = f"{sys.executable} -c 'import time\nwhile True: time.sleep(0.2)' &"
    status, messages = finish(start(f"exec > >(sort >sorted); echo b; echo a; {idle}; {server} exit 4"))
    assert status == 4
    (message,) = messages.splitlines()
    assert re.fullmatch(r"weft: killed .*, idle after the program had exited; .*--wait-all.*", message)
    named = dict(re.findall(r"(\w+)\S* \(pid (\d+)\)", message))
    assert {"sleep", "yes", "tail", "bash"} < set(named)
    assert not any(Path("/proc", process).exists() for process in named.values())
    assert (tmp_path / "sorted").read_text() == "a\nb\n", "it finishes once the idle writers of its pipe are gone"


def test_writer_to_a_socket_waits_for_its_reader(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair()
    script = "head -c 4M /dev/zero & (sleep 1; touch paused) &"
    run = [sys.executable, "-c", SHORTENED.format("IDLE_S = 0.3"), "run", "--remote", "0", "--", "sh", "-c", script]
    with ours, subprocess.Popen(run, cwd=tmp_path, stdout=theirs), ours.makefile("rb") as output:
        theirs.close()
        wait_until((tmp_path / "paused").exists)
        assert len(output.read()) == 4 << 20


def test_hangup_that_the_program_survives_does_not_shorten_the_wait(start: Start, tmp_path: Path) -> None:
    script = "trap 'seen=1' HUP; (sleep 0.5; touch result) & echo ready; until [ $seen ]; do sleep 0.05; done"
    job = start(script, shortened="ASKED_WORK_S = 0")
    job.stdout.readline()
    job.send_signal(signal.SIGHUP)
    assert finish(job) == (0, "")
    assert (tmp_path / "result").exists()


def test_polling_loop_is_idle(start: Start) -> None:
    assert ", idle after" in finish(start("while sleep 0.2; do date >/dev/null; done &", shortened="IDLE_S = 0.5"))[1]


def test_process_that_never_finishes_is_killed_at_the_deadline(start: Start) -> None:
    status, messages = finish(start(f"{SPIN} &", shortened="WORK_S = 1"))
    assert status == 0
    assert re.match(r"weft: killed bash \(pid \d+\), still working 1 s after", messages)


@pytest.mark.parametrize(
    ("options", "send", "number", "status"),
    [((), os.killpg, signal.SIGINT, -signal.SIGINT), (("--wait-all",), os.kill, signal.SIGTERM, 128 + signal.SIGTERM)],
)
def test_signal_ends_the_wait(start: Start, options, send, number: int, status: int) -> None:
    job = start(f"trap '' INT; {SPIN} & echo $$", *options)
    await_exit_of_program(job)
    send(job.pid, number)
    ended, messages = finish(job)
    assert ended == status
    assert "interrupted; killed bash" in messages


def test_terminated_program_leaves_its_workers_little_time(start: Start) -> None:
    job = start(f"{SPIN} & echo $$; wait")
    job.stdout.readline()
    job.terminate()
    assert finish(job)[0] == 128 + signal.SIGTERM


def test_daemon_is_served_until_it_exits(start: Start, tmp_path: Path) -> None:
    daemon = "trap 'exit' HUP; sleep 0.5; touch idle; while :; do sleep 0.1; done"
    job = start(f'setsid -f sh -c "{daemon}"; echo $$; exit 5', "--wait-all", shortened="IDLE_S = 0")
    await_exit_of_program(job)
    wait_until((tmp_path / "idle").exists)
    job.send_signal(signal.SIGHUP)
    assert finish(job) == (5, "")
