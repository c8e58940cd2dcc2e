"""Bit-packed pages return intact, from lenders and from the compressed tier."""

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
