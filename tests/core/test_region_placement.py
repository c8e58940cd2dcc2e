"""Layouts of regions: stripes never overlap, all lent memory can be used, and stripes are dealt in turn."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weft.ledger.core.region_placement import Capacity, plan_layout
from weft.model.ids import Generation, Incarnation, NodeId
from weft.model.region import Layout, Replica, locate
from weft.model.stripes import STRIPE_BYTES


def free_space(*stripes: int) -> list[Capacity]:
    return [
        Capacity(replica=Replica(node_id=NodeId(f"n{index}"), incarnation=Incarnation(1)), stripes=count)
        for index, count in enumerate(stripes)
    ]


def roomiest(*stripes: int) -> list[Capacity]:
    """The lenders with space, the most first."""
    return sorted((space for space in free_space(*stripes) if space.stripes), key=lambda space: -space.stripes)


def shape(layout: Layout) -> list[list[int]]:
    return [[extent.stripes for extent in band.extents] for band in layout.bands]


@pytest.mark.parametrize(
    ("lent", "stripes", "bands"),
    [
        ((8,), 3, [[3]]),
        ((8, 8), 3, [[2, 1]]),
        ((8, 8, 8), 1, [[1]]),
        ((5, 3, 3), 11, [[3, 3, 3], [2]]),
        ((5, 3, 3), 9, [[3, 3, 3]]),
        ((4, 3, 1), 8, [[1, 1, 1], [2, 2], [1]]),
        ((4, 3, 1), 5, [[1, 1, 1], [1, 1]]),
        ((4, 0, 1), 5, [[1, 1], [3]]),
    ],
)
def test_bands_use_all_lenders_with_space(lent: tuple[int, ...], stripes: int, bands: list[list[int]]) -> None:
    assert shape(plan_layout(roomiest(*lent), stripes, Generation(1))) == bands


@given(st.lists(st.integers(0, 12), min_size=1, max_size=8), st.data())
def test_each_stripe_has_one_place_within_lent_memory(lent: list[int], data: st.DataObject) -> None:
    chosen = roomiest(*lent)
    if not sum(lent):
        assert chosen == []
        return
    stripes = data.draw(st.integers(1, sum(lent)))
    layout = plan_layout(chosen, stripes, Generation(1))
    positions: Counter[tuple[int, int]] = Counter()
    for stripe in range(stripes):
        extent, offset = locate(layout, stripe * STRIPE_BYTES)
        assert offset + STRIPE_BYTES <= extent.size_bytes
        positions[extent.index, offset] += 1
    assert set(positions.values()) == {1}
    given_by: Counter[NodeId] = Counter()
    for extent in layout.extents():
        given_by[extent.primary.node_id] += extent.stripes
    assert sum(given_by.values()) == stripes
    assert all(given_by[space.replica.node_id] <= space.stripes for space in chosen)
    assert [extent.index for extent in layout.extents()] == list(range(len(layout.extents())))


@given(st.lists(st.integers(1, 12), min_size=1, max_size=8))
def test_all_lent_memory_can_be_used(lent: list[int]) -> None:
    layout = plan_layout(roomiest(*lent), sum(lent), Generation(1))
    used: Counter[NodeId] = Counter()
    for extent in layout.extents():
        used[extent.primary.node_id] += extent.stripes
    assert sorted(used.values()) == sorted(lent)
