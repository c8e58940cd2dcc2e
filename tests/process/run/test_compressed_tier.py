"""What the compressed tier of `weft run` admits, and that it returns intact, also from lenders."""

import re

import pytest

from tests.process.conftest import PROGRAMS, lines_of_program
from tests.process.run.test_preload import PYTHON, WHOLE_S, start
from tests.process.run.test_preload import pytestmark as pytestmark


@pytest.mark.parametrize("remote", ["0", "120MiB"])
def test_integers_around_their_limits_survive(pool, remote):
    child = start(pool, PYTHON, str(PROGRAMS / "integer_columns.py"), before=("-v", "--remote", remote))
    assert child.wait(WHOLE_S) == 0, child.lines
    assert "right" in lines_of_program(child)
    assert "pages were evicted" in "".join(child.lines)


@pytest.mark.timeout(5 * WHOLE_S)
def test_thrashing_job_compresses_the_neighbours_of_incompressible_pages(pool):
    options = ("-v", "--local", "32MiB", "--remote", "120MiB")
    child = start(pool, PYTHON, str(PROGRAMS / "mixed_pages.py"), before=options)
    assert child.wait(4 * WHOLE_S) == 0, child.lines
    assert "right" in lines_of_program(child)
    counts = re.search(r"([\d,]+) faults hit the compressed tier, and ([\d,]+) were remote", "".join(child.lines))
    compressed, remote = (int(count.replace(",", "")) for count in counts.groups())
    assert compressed > remote, child.lines
