"""Clusters whose nodes lend memory."""

from collections.abc import Callable

import pytest

from harness.core import CoreHarness, core_with_lenders
from weft.model.commands import ConfirmRegion, PlanRegion
from weft.model.ids import RegionName
from weft.model.stripes import STRIPE_BYTES


@pytest.fixture
def lending() -> Callable[..., CoreHarness]:
    """Return a function that builds a cluster of lenders with these stripes."""
    return core_with_lenders


@pytest.fixture
def with_region(lending: Callable[..., CoreHarness]) -> Callable[..., CoreHarness]:
    """Return a function that builds such a cluster with a ready region r of `size_stripes`."""

    def build(size_stripes: int, *stripes: int) -> CoreHarness:
        core = lending(*stripes)
        name = RegionName("r")
        core.execute(PlanRegion(name=name, size_bytes=size_stripes * STRIPE_BYTES))
        region_id = core.state.region_ids.get(name)
        assert region_id is not None
        core.execute(ConfirmRegion(region_id=region_id))
        return core

    return build
