"""`weft run` shares the job's cgroup, so each module that it loads costs the job memory as well as time."""

from pathlib import Path

import pytest

from tests.client.test_start import UNUSED_BY_CLIENTS
from tests.process.conftest import DEADLINE_S, Pool
from weft.jobs.unservable_programs import find_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_obstacle(Path("/bin/sh"))) is not None, reason=f"not here: {obstacle}"),
]

PROGRAM = """
import atexit, sys
from weft.cli.__main__ import main
atexit.register(lambda: print("modules:", *sys.modules))
main()
"""


@pytest.mark.parametrize("options", [(), ("--remote", "0")], ids=["cluster", "alone"])
def test_short_job_loads_no_unused_module(pool: Pool, options: tuple[str, ...]) -> None:
    arguments = ("run", "--coordinator", pool.url, *options, "--", "true")
    child = pool.crew.start("run", "-c", PROGRAM, *arguments)

    imported = set(child.line_with("modules:", DEADLINE_S).split())

    assert child.wait(DEADLINE_S) == 0
    assert "weft.jobs.supervision.supervisor" in imported
    assert imported & (UNUSED_BY_CLIENTS | {"rich", "weft.jobs.swap.launch"}) == set()
