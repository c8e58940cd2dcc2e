"""The stripes in which a region is spread over its lenders. `ledger/core/region_placement.py` plans who gets which."""

from collections.abc import Sequence
from typing import Final

STRIPE_BYTES: Final = 2 << 20
"""A huge page, which is the unit in which pages can be installed by moving. `stripes_to_keep.rs` has it too."""
REGION_LENDERS_MAX: Final = 64
"""Lenders of one region. If all of them have unequal space, its layout has 2,080 extents and takes 300 KB."""
SMALL_BYTES_MAX: Final = 256 << 10
"""An array or shared value up to this size reserves pages instead of a stripe. Those cannot spill to a disk."""
_PAGE_BYTES: Final = 4 << 10


def stripes_for(size_bytes: int) -> int:
    """The number of stripes for this many bytes, rounded up."""
    return -(-size_bytes // STRIPE_BYTES)


def in_pages(size_bytes: int) -> int:
    """This many bytes, rounded up to whole pages."""
    return -(-size_bytes // _PAGE_BYTES) * _PAGE_BYTES


def stripe_shares(free_stripes: Sequence[int], replicas: int) -> list[int]:
    """The stripes that each lender has for its own extents of a band. They come in order of falling space.

    A band needs a lender for each replica, so lenders without enough partners of their size count as smaller ones.
    """
    if replicas == 1:
        return list(free_stripes)
    highest = free_stripes[replicas - 1] if len(free_stripes) >= replicas else 0
    return [min(stripes, highest) // replicas for stripes in free_stripes]
