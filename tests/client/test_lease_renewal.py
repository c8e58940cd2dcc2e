"""Flushes of a region whose extents move meanwhile."""

from typing import Any

import pytest

from weft.client.regions.lease_renewal import flush_with_failover
from weft.model.errors import ExtentLost, Unreachable


class MovingRegion:
    """A region of which a lender gives an extent up. Another thread takes the new layout during the first flush."""

    def __init__(self, *, moves: bool) -> None:
        self.moves = moves
        self.generation = 1
        self.flushes = 0

    def wait_out(self, timeout_ms, attempt):
        return attempt()

    def flush(self, timeout_ms: int | None) -> int:
        self.flushes += 1
        used = self.generation
        if self.moves:
            self.generation = 2
        if used == 1:
            raise ExtentLost("its data is lost")
        return 4096

    def drop_refusing_lenders(self, memory: Any) -> bool:
        return False

    def layout_generation(self) -> int:
        return self.generation

    def address_generation(self) -> int:
        return 1

    def peers(self) -> list[Any]:
        return []


class MovingLender(MovingRegion):
    """A region whose lender has another address, which the coordinator knows."""

    def __init__(self) -> None:
        super().__init__(moves=False)
        self.address = "10.0.0.1"

    def flush(self, timeout_ms: int | None) -> int:
        self.flushes += 1
        if self.address == "10.0.0.1":
            raise Unreachable("a cannot be reached")
        return 4096

    def address_generation(self) -> int:
        return self.flushes

    def peers(self) -> list[Any]:
        return [("a", "10.0.0.2", 50051, None)]

    def set_peer(self, node_id: str, host: str, port: int, rdma: None) -> None:
        self.address = host


def test_flush_is_repeated_with_layout_that_another_thread_took() -> None:
    region: Any = MovingRegion(moves=True)
    assert flush_with_failover(region, region) == 4096
    assert region.flushes == 2


def test_flush_fails_if_layout_stays() -> None:
    region: Any = MovingRegion(moves=False)
    with pytest.raises(ExtentLost):
        flush_with_failover(region, region)
    assert region.flushes == 1


def test_flush_is_repeated_at_a_lenders_new_address() -> None:
    region: Any = MovingLender()
    assert flush_with_failover(region, region) == 4096
    assert region.flushes == 2
