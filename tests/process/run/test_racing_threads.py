"""`weft run` with 96 threads whose faults race each other, `madvise`, `mprotect`, signals, `fork` and `exit`."""

import subprocess
from pathlib import Path

import pytest

from tests.process.conftest import PROGRAMS, Pool, lines_of_program
from tests.process.run.test_preload import WHOLE_S, start
from tests.process.run.test_preload import pytestmark as pytestmark


@pytest.mark.parametrize("races", ["scan write", "change signal", "discard", "fork"])
def test_every_word_survives(pool: Pool, tmp_path: Path, races: str) -> None:
    subprocess.run(["cc", "-O1", "-pthread", PROGRAMS / "racing_threads.c", "-o", tmp_path / "races"], check=True)
    child = start(pool, str(tmp_path / "races"), *races.split(), before=("--remote", "96MiB"))
    assert child.wait(WHOLE_S) == 0, child.lines
    assert lines_of_program(child) == ["right"]
