"""A process that may not handle faults in system calls: touching pages works, system calls on absent pages fail."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.prerequisites import CAN_CREATE_NAMESPACES
from tests.process.conftest import DEADLINE_S, PROGRAMS, Pool
from weft.jobs.unservable_programs import find_obstacle, needs_gate

pytestmark = pytest.mark.process

# Runs a command as root without any capability and without /dev/userfaultfd.
_HIDE = 'mount --bind /dev/null /dev/userfaultfd && exec setpriv --bounding-set=-all --inh-caps=-all "$@"'


def test_unprivileged_process_gets_right_results_or_the_remedy(pool: Pool) -> None:
    if not CAN_CREATE_NAMESPACES or not shutil.which("setpriv"):
        pytest.skip("needs namespaces and setpriv to take the privilege away from a process")
    program = str(PROGRAMS / "unprivileged.py")
    done = subprocess.run(
        ["unshare", "-m", "bash", "-c", _HIDE, "bash", sys.executable, "-W", "error", program],
        env=os.environ | {"WEFT_COORDINATOR": pool.url, "WEFT_SECRET": pool.secret},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.stdout.split() == ["touched", "EFAULT", "prefetched", "loaded", "plain", "saved"], done.stderr
    before, _, failure = done.stderr.partition("end of the quiet part")
    assert before == "", "nothing is printed until a call is affected"
    assert "Bad address" in failure
    assert failure.count("vm.unprivileged_userfaultfd=1") == 1


@pytest.mark.skipif(not os.environ.get("PAGING_REQUIRED"), reason="only CI must be able to page")
def test_ci_skips_no_test_for_lack_of_userfaultfd():
    assert find_obstacle(Path("/bin/sh")) is None
    assert not needs_gate(), "the tests that need faults in system calls would skip"
