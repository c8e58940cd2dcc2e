"""Replays each guide on new machines, and compares the output with the one that the guide shows."""

import os
import re
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines
from tests.house.pages import GUIDES, ROOT
from tests.prerequisites import needs_kernel_faults
from tests.process.manual.transcripts import Step, Terminal, steps_of, terminals
from tests.process.transfers.test_c_and_python import built_libweft
from weft.jobs.swap.control_group import new_group

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

WITHOUT_CLUSTER = ("start", "lab", "originals")
"""These guides begin on idle machines. The others begin after `weft up` on each."""
REPORTS = ("weft status", "weft cache list", "weft region list", "weft region show")
"""These show what nodes report in their heartbeats, so they are repeated until they match."""
REPORTS_LAG_S = 15.0
FAILURES = ("Killed", "weft: the coordinator at", "weft: bob has a quota")
"""How the output of each command that is meant to fail begins."""
JOIN = re.compile(r"--join (\S+)")
HIDE = 'mount -t proc -o hidepid=2,gid=65533 proc /proc && exec setpriv --bounding-set -sys_ptrace "$@"'
HIDING_OTHER_USERS = ("unshare", "--mount", "sh", "-c", HIDE, "sh")
"""A first `weft up` warns of another user's node on its machine, and a parallel test may run one."""


def limit_memory(terminal: Terminal, size_bytes: int, stack: ExitStack) -> None:
    """Move a shell into a cgroup that has no swap, as a container or a Slurm job would."""
    group = new_group(f"weft-guide-{os.getpid()}")
    group.make(size_bytes)
    stack.callback(group.end)
    for name, value in [("swappiness", 0), ("oom_control", 0), ("swap.max", 0), ("max", size_bytes), ("high", "max")]:
        if (path := group.folder / f"memory.{name}").exists():
            path.write_text(str(value))
    assert terminal.type("console", f"echo $$ >{group.folder}/cgroup.procs") == (0, "")


def prepare(step: Step, terminal: Terminal, machine: Machine, stack: ExitStack) -> None:
    """Provide what the text before a step assumes, or skip the rest of the guide."""
    if missing := [tool for tool in ("curl", "c++") if f"{tool} " in step.typed and not shutil.which(tool)]:
        pytest.skip(f"needs {missing[0]}")
    elif step.typed.startswith("weft mount"):
        if not os.access("/dev/fuse", os.R_OK | os.W_OK):
            pytest.skip("needs /dev/fuse")
    elif step.typed.startswith("python mean.py"):
        limit_memory(terminal, 512 << 20, stack)
    elif step.typed.startswith("python examples/") and not (machine.home / "examples").exists():
        (machine.home / ".build").mkdir()
        for name in ("Makefile", "examples", "rust"):
            (machine.home / name).symlink_to(ROOT / name)
    elif step.typed.startswith("make "):
        # The library of the tests' profile stands in for the release build.
        terminal.type("console", f"export MAKEFLAGS=LIBWEFT={built_libweft()}")


def replay(guide: Path, folder: Path) -> Iterator[tuple[Step, int, str]]:
    """Yield each step with its exit status and its output."""
    text = guide.read_text()
    names = ["ada", "bob", *(["eve"] if "[eve]$" in text else [])]
    # A machine's own /sys has no cgroups, and `weft run` finds its limit there.
    wrapper = ("nsenter", f"--mount=/proc/{os.getpid()}/ns/mnt", "--wd=.") if guide.stem == "run" else ()
    if guide.stem in WITHOUT_CLUSTER:
        wrapper = HIDING_OTHER_USERS
    with ExitStack() as stack, machines(folder, *names) as hosts, terminals(hosts, wrapper) as typed_at:
        invitation = ""
        if guide.stem not in WITHOUT_CLUSTER:
            [invitation] = JOIN.findall(hosts[0].begin_cluster("--lend", "2GiB"))
            for host in hosts[1:]:
                host.run("weft", "up", "--lend", "2GiB", "--join", invitation)
        typed_at["ada"].type("console", f"export TMPDIR={hosts[0].home}")
        for name, terminal in typed_at.items():
            # Everything runs as root, and each machine has the name of its user.
            terminal.type("console", f"export SUDO_USER={name}")
            terminal.type("pycon", f"__import__('os').environ['SUDO_USER'] = {name!r}")
        for step in steps_of(text):
            terminal = typed_at[step.machine]
            prepare(step, terminal, hosts[names.index(step.machine)], stack)
            status, output = terminal.type(step.language, step.typed.replace("SECRET@HOST", invitation))
            ends_at = time.monotonic() + REPORTS_LAG_S
            while step.typed.startswith(REPORTS) and not step.matches(output) and time.monotonic() < ends_at:
                status, output = terminal.type(step.language, step.typed)
            invitation = invitation or next(iter(JOIN.findall(output)), "")
            yield step, status, output


@pytest.mark.parametrize(
    "guide",
    [
        pytest.param(guide, id=guide.stem, marks=[needs_kernel_faults] if guide.stem == "run" else [])
        for guide in GUIDES
    ],
)
def test_guide_shows_its_real_output(guide: Path, tmp_path: Path) -> None:
    count = 0
    with closing(replay(guide, tmp_path)) as replayed:
        for step, status, output in replayed:
            assert step.matches(output), f"{step.typed}prints:\n{output}\nThe guide shows:\n{step.shown}"
            assert (status != 0) == step.shown.startswith(FAILURES), f"{step.typed}exits with {status}"
            count += 1
    assert count >= 4


def test_wrong_output_is_noticed() -> None:
    page = "```console\n$ a\n1 ... 2\n[bob]$ b \\\nc\n```\n<!-- numbers vary -->\n\n```pycon\n>>> d\nsum: 3\n```\n"
    exact, silent, varying = steps_of(page)
    assert (silent.machine, silent.typed) == ("bob", "b \\\nc\n")
    assert [exact.matches(output) for output in ("1 x\n2\n", "1 x 3", "1 2 x")] == [True, False, False]
    assert [silent.matches(output) for output in ("", "warning")] == [True, False]
    assert [varying.matches(output) for output in ("sum: 4.5", "mean: 3")] == [True, False]
