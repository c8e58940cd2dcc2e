"""Errors of a region's memory name the region and what to do."""

from weft.dataplane.region_errors import name_region
from weft.model.errors import GrantForged, Unreachable


def test_region_on_a_lender_that_may_never_return_can_be_deleted() -> None:
    """As when a job is run again on another node, with the same home directory."""
    error = Unreachable("node2 cannot be reached")
    name_region(error, "table")
    assert error.message.startswith("region 'table': ")
    assert "`weft region delete NAME`" in error.message


def test_wrong_secret_of_a_lender_names_the_quotes() -> None:
    error = GrantForged("the grant was not signed with this cluster's secret")
    name_region(error, "r")
    assert "quotes around WEFT_SECRET" in str(error)
