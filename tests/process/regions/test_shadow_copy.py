"""A region holds what a copy in ordinary memory holds; `python -m tests.chaos.paging` is the long form."""

import pytest

from tests.chaos.paging import compare

pytestmark = pytest.mark.process


def test_region_equals_its_copy_in_ordinary_memory() -> None:
    assert compare(seed=3, evictions=5_000, region_mib=32, seconds=120.0)
