"""Plans how a region is striped over lenders with unequal space, so that all lent memory can be used, if it fits.

The first band goes over every chosen lender up to the smallest space, the next over those with space left, and so on.
With rooms of 5, 3 and 3 stripes and a region of 11 there are two bands: 9 stripes over three, then 2 over the first.
Lenders with the most space come first in every band, so that a remainder goes to them.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from weft.model.commands import PlanRegion
from weft.model.errors import CapacityExceeded
from weft.model.ids import Generation
from weft.model.node import DEFAULT_ZONE
from weft.model.region import Band, Extent, Layout, Replica
from weft.model.sizes import format_sizes
from weft.model.stripes import STRIPE_BYTES, in_pages, stripe_shares, stripes_for

_NAMED_MAX = 3
_ONE_COPY = "keep one copy, which does not survive a machine's failure, with replicas=1 or WEFT_REPLICAS=1"


class Capacity(NamedTuple):
    """A lender, the number of stripes it has space for, and its zone."""

    replica: Replica
    stripes: int
    zone: str = DEFAULT_ZONE


def space_for(chosen: Sequence[Capacity], replicas: int) -> int:
    """The number of stripes that fit if each has this many replicas."""
    return sum(space.stripes for space in _shares(chosen, replicas))


def plan_layout(chosen: Sequence[Capacity], stripes: int, generation: Generation, replicas: int = 1) -> Layout:
    """Lay `stripes` stripes out over the chosen lenders. They come in order of falling space, and together have enough.

    With several replicas, a band of n lenders keeps the replicas of extent k at the lenders k, k + 1, …, in an order in
    which neighbours are in different zones as far as possible. So each lender holds as many extents as there are
    replicas, and its space is divided by that.
    """
    chosen = _shares(chosen, replicas)
    assert sum(space.stripes for space in chosen) >= stripes > 0, "only a region that fits is planned"
    bands: list[Band] = []
    first_stripe, index, used = 0, 0, 0
    active = list(chosen)
    while first_stripe < stripes:
        height = active[-1].stripes - used
        left = stripes - first_stripe
        size = min(left, height * len(active))
        around = active if replicas == 1 else _by_turns(active)
        extents = tuple(
            Extent(
                index=index + lane,
                stripes=_share(size, lane, len(active)),
                replicas=tuple(around[(lane + next_) % len(around)].replica for next_ in range(replicas)),
            )
            for lane in range(min(size, len(active)))
        )
        bands.append(Band(first_stripe=first_stripe, stripes=size, extents=extents))
        index += len(extents)
        first_stripe += size
        used += height
        active = [space for space in active if space.stripes > used]
    return Layout(generation=generation, bands=tuple(bands))


def as_small(layout: Layout, size_bytes: int) -> Layout:
    """A layout of one stripe, of which only the pages of this size are reserved."""
    (band,) = layout.bands
    extent = replace(band.extents[0], small_bytes=in_pages(size_bytes))
    return replace(layout, bands=(replace(band, extents=(extent,)),))


def _shares(chosen: Sequence[Capacity], replicas: int) -> list[Capacity]:
    """The lenders with the space that each has for its own extents of a band."""
    if replicas == 1:
        return list(chosen)
    shares = stripe_shares([space.stripes for space in chosen], replicas)
    return [space._replace(stripes=share) for space, share in zip(chosen, shares, strict=True) if share > 0]


def _by_turns(free_space: Sequence[Capacity]) -> list[Capacity]:
    """The lenders in an order in which neighbours are in different zones, as far as there are enough zones."""
    zones: dict[str, list[Capacity]] = {}
    for space in free_space:
        zones.setdefault(space.zone, []).append(space)
    if len(zones) == 1:
        return list(free_space)
    # Every zone's lenders are spread evenly over the circle, the largest zones first.
    placed = [
        ((turn + 0.5) / len(members), order, space)
        for order, members in enumerate(sorted(zones.values(), key=len, reverse=True))
        for turn, space in enumerate(members)
    ]
    return [space for _, _, space in sorted(placed, key=_position)]


def _position(placed: tuple[float, int, Capacity]) -> tuple[float, int]:
    return placed[0], placed[1]


def _share(stripes: int, lane: int, lanes: int) -> int:
    """The number of a band's stripes that one extent gets when they are dealt out in turn."""
    return -(-(stripes - lane) // lanes)


def check_space(command: PlanRegion, replicas: int, chosen: Sequence[Capacity]) -> int:
    """How many stripes a region takes. Raises `CapacityExceeded` if these lenders have too little space for it."""
    stripes = stripes_for(command.size_bytes)
    free_bytes = space_for(chosen, replicas) * STRIPE_BYTES
    if 1 < replicas > len(chosen):
        raise CapacityExceeded(
            f"region {command.name!r} needs {replicas} replicas on separate lenders, but the number of "
            f"lenders with free capacity is {len(chosen)}; lend memory on more machines, or "
            f"{'use fewer replicas' if command.replicas else _ONE_COPY}{_left_out(command)}",
            wanted_bytes=command.size_bytes,
            free_bytes=free_bytes,
        )
    if stripes * STRIPE_BYTES > free_bytes:
        times = f" with {replicas} replicas" if replicas > 1 else ""
        lenders = "1 lender" if len(chosen) == 1 else f"{len(chosen)} lenders"
        wanted, free = format_sizes(command.size_bytes, free_bytes)
        otherwise = f", or {_ONE_COPY}" if replicas > 1 and command.replicas is None else ""
        raise CapacityExceeded(
            f"region {command.name!r} needs {wanted}{times}, but only {free} are free on {lenders}; lend more with "
            f"`weft node --lend SIZE` on any machine{otherwise}{_left_out(command)}",
            wanted_bytes=command.size_bytes,
            free_bytes=free_bytes,
        )
    return stripes


def _left_out(command: PlanRegion) -> str:
    """The end of a refusal: which nodes do not count."""
    if not command.cut_off:
        return ""
    named = ", ".join(sorted(command.cut_off)[:_NAMED_MAX])
    more = f" and {len(command.cut_off) - _NAMED_MAX} more" if len(command.cut_off) > _NAMED_MAX else ""
    return f". Other machines cannot reach {named}{more}; `weft status` shows why"
