"""The suite `orders`: which pages are evicted, and what is fetched ahead, for recorded traces of unchanged programs.

Each program runs once in qemu's user mode, where a plugin writes down every page that it touches. The replay feeds
these traces to the policies of `rust/paging`, beside the least recently used order and the best possible one,
and to the policy of `weft run`.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from benches.jobs.catalogue import prepare
from benches.rounds import Row

PLUGIN = Path(__file__).with_name("touched_pages.c")
JOBS = ("sort", "hashes", "tables", "objects")
RECORD_S_MAX = 300


def run() -> list[Row]:
    """Record every trace and replay it. There is no floor, so no rows."""
    qemu, cargo = shutil.which("qemu-x86_64"), shutil.which("cargo")
    if qemu is None or cargo is None:
        missing = "cargo" if qemu else "qemu-x86_64 (package qemu-user)"
        print(f"\norders of pages are left out: {missing} is not installed")
        return []
    print(flush=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", str(PLUGIN), "-o", "touched.so"], cwd=folder, check=True)
        example = [cargo, "run", "--quiet", "--release", "--package"]
        replay = [*example, "weft-paging", "--example", "replay_pages", "--"]
        replay_job = [*example, "weft-run-policy", "--example", "replay_job", "--"]
        subprocess.run(replay_job, check=True)
        pages = folder / "pages"
        for program in JOBS:
            command = prepare(program, folder, sys.executable, 1.0)
            if program == "sort":  # qemu does not follow `env` into it, and one thread gives a repeatable trace.
                command = [*command[command.index("sort") :], "--parallel=1"]
            binary = shutil.which(command[0]) or command[0]
            subprocess.run(
                [qemu, "-plugin", f"./touched.so,pages={pages}", binary, *command[1:]],
                cwd=folder,
                env={"LC_ALL": "C"},
                stdout=subprocess.DEVNULL,
                timeout=RECORD_S_MAX,
                check=True,
            )
            subprocess.run([*replay, f"{program}={pages}"], check=True)
            subprocess.run([*replay_job, f"{program}={pages}"], check=True)
    return []
