"""Calls on a region whose lenders have not reserved its memory yet."""

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.process.conftest import DEADLINE_S, Pool, stopped

pytestmark = pytest.mark.process


@pytest.mark.parametrize("method", ["seal", "unseal"])
def test_sealing_waits_for_the_lenders(pool: Pool, method: str) -> None:
    with ThreadPoolExecutor(1) as thread:
        with stopped(pool, "a"), stopped(pool, "b"):
            region = pool.cluster.region("new", size=1)
            call = thread.submit(getattr(region, method))
            assert not wait([call], timeout=0.3).done
        assert call.result(DEADLINE_S).sealed == (method == "seal")
