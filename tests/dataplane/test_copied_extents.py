"""Copying an extent from one lender to another."""

import time
from collections.abc import Iterator

import pytest

from weft.dataplane import RegionMemory
from weft.dataplane.lender import Lender
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.model.attachment import Mode, Right
from weft.model.grant import Grant, grant_key, mint
from weft.model.ids import ClusterId, Generation, RegionId

CLUSTER_ID = bytes(16)
SECRET = b"secret"
REGION = "r0000000000000001"
SIZE = 32 << 20
LOCAL = 8 << 20


def grant(generation: int, *, writes: bool = False) -> bytes:
    whole = Grant(
        cluster_id=ClusterId(CLUSTER_ID),
        region_id=RegionId(REGION),
        generation=Generation(generation),
        mode=Mode.EXCLUSIVE if writes else Mode.READ,
        rights=Right.READ | Right.WRITE if writes else Right.READ,
        holder="tests",
        expires_at_ms=int(time.time() * 1000) + 60_000,
    )
    return mint(whole, grant_key(SECRET))


def map_region(lender: Lender, name: str, generation: int, *, writes: bool = False) -> RegionMemory:
    return RegionMemory.map(
        region=REGION,
        size_bytes=SIZE,
        mode="exclusive" if writes else "read",
        bands=[(0, SIZE >> 21, [(0, name, 1)])],
        peers=[(name, "127.0.0.1", lender.port)],
        grant=grant(generation, writes=writes),
        cluster_id=CLUSTER_ID,
        secret=SECRET,
        holder="tests",
        incarnation=2,
        near=False,
        local_bytes=LOCAL,
    )


@pytest.fixture
def lenders() -> Iterator[dict[str, Lender]]:
    made = {
        name: Lender.listen(
            host="127.0.0.1",
            port_first=0,
            port_last=0,
            cluster_id=CLUSTER_ID,
            secret=SECRET,
            name=name,
            incarnation=1,
            near=False,
        )
        for name in ("a", "b")
    }
    records = {name: RegisteredEndpoint(name=name, host="127.0.0.1", port=made[name].port) for name in made}
    for lender in made.values():
        lender.learn(records)
    yield made
    for lender in made.values():
        lender.close()


@pytest.mark.usefixtures("without_tier")
def test_copy_omits_unflushed_writes(lenders: dict[str, Lender]) -> None:
    a, b = lenders["a"], lenders["b"]
    a.reserve_extent(REGION, 0, SIZE, 1)
    with map_region(a, "a", 1, writes=True) as memory:
        memory.write(0, b"\1" * SIZE)
        memory.flush()
        # Most of this exceeds the local memory, so it is evicted to the lender at once.
        memory.write(0, b"\2" * SIZE)
        assert memory.stats().counters["bytes_evicted"] > 0

    # Lender `b` has the generation after this writer's attachment, `a` has not.
    b.reserve_copy(REGION, 0, SIZE, 2)
    b.copies.fill(REGION, 0, SIZE, 2, "a", 1, lambda: False)

    for name, lender in lenders.items():
        with map_region(lender, name, 2) as memory:
            assert memory.read(0, SIZE) == b"\1" * SIZE, name
