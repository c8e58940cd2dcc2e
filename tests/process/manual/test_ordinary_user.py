"""The README's user has no privilege and no access to /dev/userfaultfd. Every warning is a failure."""

import os
import shutil
import subprocess
import sys

import pytest

from tests import documented_programs
from tests.prerequisites import CAN_CREATE_NAMESPACES
from tests.process.ordinary_user import as_ordinary_user

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]


def test_readme_and_recipes_run_without_privilege() -> None:
    if os.geteuid() == 0 and not (CAN_CREATE_NAMESPACES and shutil.which("setpriv")):
        pytest.skip("root needs namespaces and setpriv to become an ordinary user")
    user = as_ordinary_user(may_serve_faults=False) if os.geteuid() == 0 else []
    command = [*user, sys.executable, documented_programs.__file__, "readme", "recipes"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=380, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    pages = [*documented_programs.README_PAGES, *(documented_programs.ROOT / "docs" / "recipes").glob("*.md")]
    programs = [program for page in pages for program in documented_programs.PROGRAM.findall(page.read_text())]
    assert done.stdout.count(": ok\n") == sum(not documented_programs.needs_engine(program) for program in programs)
