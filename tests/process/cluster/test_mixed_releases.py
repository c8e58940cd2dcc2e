"""A running pool of the last release is upgraded under its programs."""

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.chain import cometbft_path
from harness.network import machines
from harness.waiting import wait_until
from tests.process.conftest import PROGRAMS
from tests.process.releases import python_of

# The first test of a release builds it, which takes minutes and has a deadline of its own.
pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(120, func_only=True)]


@pytest.fixture
def last_release() -> Path:
    return python_of("02a88b3b")


_FILL_POOL = """
import itertools, weft
cluster = weft.connect()
try:
    for number in itertools.count():
        cluster.array(f"x{number}", 1 << 20, "u1")[:] = number + 1
except MemoryError:
    print(number)
"""
_CHECK_POOL = """
import sys, weft
cluster = weft.connect()
assert all((cluster.array(f"x{number}")[:] == number + 1).all() for number in range(int(sys.argv[1])))
"""


def folders_of_servers(machine) -> set[Path]:
    """Where the Pythons of a machine's node and coordinator are installed."""
    listed = machine.run("sh", "-c", r"pgrep --ns $$ --nslist net --list-full --full ' weft\.(agent|coordinator)'")
    return {Path(line.split()[1]).parent for line in listed.splitlines()}


@pytest.mark.timeout(600, func_only=True)
def test_full_pool_of_0_5_is_upgraded_under_a_job(tmp_path, last_release):
    python, earlier = str(last_release), str(last_release.with_name("weft"))
    with machines(tmp_path, "ada", "bob", "cyd") as three:
        invitation = re.search(r"--join (\S+)", three[0].run(earlier, "up", "--lend", "64MiB"))[1]
        for machine in three[1:]:
            machine.run(earlier, "up", "--lend", "64MiB", "--join", invitation)
        job = (earlier, "run", "--local", "32MiB", "--remote", "96MiB", "--", python)
        with three[2].start(*job, str(PROGRAMS / "steady_load.py"), "job", "job", "48") as paged:
            rounds = three[2].home / "job.rounds"
            wait_until(rounds.exists)
            arrays = three[1].run(python, "-c", _FILL_POOL).strip()
            for machine in three:
                assert folders_of_servers(machine) == {last_release.parent}
                machine.run("weft", "up", "--restart")
                wait_until(lambda machine=machine: folders_of_servers(machine) == {Path(sys.executable).parent})
                goal = rounds.stat().st_size + 20
                wait_until(lambda goal=goal: rounds.stat().st_size >= goal)
            for version in (python, sys.executable):
                three[0].run(version, "-c", _CHECK_POOL, arrays)
        assert (paged.returncode, int(arrays) > 20) == (0, True)


@pytest.mark.timeout(900, func_only=True)
@pytest.mark.parametrize("is_chain", [False, True], ids=["sqlite", "chain"])
def test_pool_of_0_5_is_upgraded_under_its_programs(tmp_path, last_release, is_chain):
    python = str(last_release)
    earlier, path = str(Path(python).with_name("weft")), ("env", f"PATH={cometbft_path()}")
    with machines(tmp_path, "ada", "bob", "cyd", "dee") as four, ExitStack() as stack:
        ada, *_, dee = four
        invitation = re.search(r"--join (\S+)", ada.run(earlier, "up", "--lend", "96MiB"))[1]
        for machine in four[1:]:
            machine.run(earlier, "up", "--lend", "96MiB", "--join", invitation)
        if is_chain:
            ada.run(
                earlier, "chain", "found", "first.json", *(one.run(earlier, "chain", "key").strip() for one in four)
            )
            for machine in four:
                machine.run(*path, f"WEFT_CHAIN={ada.home}/first.json", earlier, "up")
        ada.run(python, "-c", "import weft; weft.connect(timeout=60).array('x', (600_000, 2), 'i4', replicas=2)")
        job = (earlier, "run", "--local", "32MiB", "--remote", "96MiB", "--", python, str(PROGRAMS / "steady_load.py"))
        paged = stack.enter_context(dee.start(*job, "job", "job", "48"))
        records = [tmp_path / f"column-{column}" for column in range(2)]
        writers = []
        for column, record in enumerate(records):
            record.touch()
            program = (python, str(PROGRAMS / "column_writer.py"), "x", str(column), "1000", str(record))
            writers.append(stack.enter_context(four[column].service(f"writer{column}", *program)))
            writers[-1].start()

        def await_progress():
            files = [dee.home / "job.rounds", *records]
            wait_until(lambda: all(file.exists() for file in files))
            goals = [file.stat().st_size + 20 for file in files]
            wait_until(
                lambda: all(file.stat().st_size >= goal for file, goal in zip(files, goals, strict=True)),
                describe_failure=lambda: str([writer.log for writer in writers]),
            )

        await_progress()
        settings = path
        if is_chain:
            assert "weft chain found NEW.json" in ada.try_run(*path, "weft", "up", "--restart").stderr
            for machine in reversed(four):
                machine.run("weft", "chain", "pause")
            ada.run("weft", "chain", "found", "second.json")
            settings = (*path, f"WEFT_CHAIN={ada.home}/second.json")
        for machine in four:
            machine.run(*settings, "weft", "up", "--restart")
            wait_until(lambda machine=machine: folders_of_servers(machine) == {Path(sys.executable).parent})
        await_progress()
        for writer in writers:
            writer.kill()
        assert ada.run(sys.executable, str(PROGRAMS / "check_columns.py"), "x", "1000", *map(str, records)) == "right\n"
    assert paged.returncode == 0
