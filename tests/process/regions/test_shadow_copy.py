"""A region holds what a copy in ordinary memory holds; `python -m tests.chaos region` is the long form."""

import pytest

from tests.chaos.driver import run
from tests.chaos.paging import MappedRegion
from tests.chaos.workload import Sizes

pytestmark = pytest.mark.process


def test_region_equals_its_copy_in_ordinary_memory() -> None:
    run(MappedRegion, 3, Sizes(evictions=5_000, region_mib=32))
