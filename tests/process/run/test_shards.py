"""`weft run` with four shards, which a small machine would not choose."""

import os
import re
import subprocess
from collections import Counter

import pytest

from harness.processes import ROOT
from tests.process.conftest import lines_of_program
from tests.process.run import test_racing_threads
from tests.process.run.test_preload import WHOLE_S
from tests.process.run.test_preload import pytestmark as pytestmark
from tests.process.run.test_random_forks import compare
from tests.process.run.test_random_forks import program as program

FILL = ROOT / "harness/parallel_fill.c"
# The program waits for its input after the first pass, so its threads can be listed.
LIST_THREADS = """
mkfifo "$0.in" "$0.out"; "$0" 320 <"$0.in" >"$0.out" & exec 3>"$0.in" 4<"$0.out"
read pass <&4; cat /proc/$PPID/task/*/comm /proc/$!/task/*/comm 2>/dev/null; exec 3>&-; wait $!
"""


@pytest.fixture(params=["", "after-6.1"], ids=["default", "copying"])
def sharded(request, pool, monkeypatch):
    hidden = ",".join(filter(None, [os.environ.get("WEFT_HIDE_KERNEL_FEATURES"), request.param]))
    settings = {"WEFT_COORDINATOR": pool.url, "WEFT_RUN_SHARDS": "4", "WEFT_HIDE_KERNEL_FEATURES": hidden}

    def run_module(module, *arguments):
        return pool.crew.start(module, "-m", module, *arguments, environment=settings)

    monkeypatch.setattr(pool, "run_module", run_module)
    return pool


def test_parallel_scans_keep_their_content(sharded, tmp_path):
    subprocess.run(["cc", "-O2", "-pthread", FILL, "-o", tmp_path / "fill"], check=True)
    sharded.lend("large", 512)
    options = ("--library", "--local", "128MiB", "--remote", "448MiB")
    job = sharded.run_module("weft.cli", "run", *options, "--", "sh", "-c", LIST_THREADS, str(tmp_path / "fill"))
    assert job.wait(WHOLE_S) == 0, job.lines
    threads = Counter(lines_of_program(job))
    assert [threads[f"weft-{name}"] for name in ("shard", "reader", "writeback")] == [3, 4, 4]
    is_old = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (5, 19)
    assert threads["weft-evictor"] == 3 or is_old or "5.10" in os.environ.get("WEFT_HIDE_KERNEL_FEATURES", "")


def test_racing_threads_keep_every_word(sharded, tmp_path):
    test_racing_threads.test_every_word_survives(sharded, tmp_path, "change signal")


@pytest.mark.timeout(300)
def test_forked_processes_read_what_they_read_natively(sharded, program, tmp_path):
    compare(sharded, program, tmp_path, range(15))
