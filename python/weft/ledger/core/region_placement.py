"""Plans how a region is striped over lenders with unequal room, so that all lent memory can be used, if it fits.

The first band goes over every chosen lender up to the smallest room, the next over those with room left, and so on.
With rooms of 5, 3 and 3 stripes and a region of 11 there are two bands: 9 stripes over three, then 2 over the first.
Lenders with the most room come first in every band, so that a remainder goes to them.
"""

from collections.abc import Sequence
from typing import NamedTuple

from weft.model.commands import PlanRegion
from weft.model.errors import CapacityExceeded
from weft.model.ids import Generation
from weft.model.node import DEFAULT_ZONE
from weft.model.region import Band, Extent, Layout, Replica
from weft.model.sizes import format_sizes
from weft.model.stripes import STRIPE_BYTES, stripes_for

_NAMED_MAX = 3
_ONE_COPY = "keep one copy, which does not survive a machine's failure, with replicas=1 or WEFT_REPLICAS=1"


class Room(NamedTuple):
    """A lender, the number of stripes it has room for, and its zone."""

    replica: Replica
    stripes: int
    zone: str = DEFAULT_ZONE


def room_for(chosen: Sequence[Room], replicas: int) -> int:
    """The number of stripes that fit if each has this many replicas."""
    return sum(room.stripes for room in _shares(chosen, replicas))


def plan_layout(chosen: Sequence[Room], stripes: int, generation: Generation, replicas: int = 1) -> Layout:
    """Lay `stripes` stripes out over the chosen lenders. They come in order of falling room, and together have enough.

    With several replicas, a band of n lenders keeps the replicas of extent k at the lenders k, k + 1, …, in an order in
    which neighbours are in different zones as far as possible. So each lender holds as many extents as there are
    replicas, and its room is divided by that.
    """
    chosen = _shares(chosen, replicas)
    assert sum(room.stripes for room in chosen) >= stripes > 0, "only a region that fits is planned"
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
        active = [room for room in active if room.stripes > used]
    return Layout(generation=generation, bands=tuple(bands))


def _shares(chosen: Sequence[Room], replicas: int) -> list[Room]:
    """The lenders with the room that each has for its own extents of a band.

    A band needs a lender for each replica, so lenders without enough partners of their size count as smaller ones.
    """
    if replicas == 1:
        return list(chosen)
    if len(chosen) < replicas:
        return []
    highest = chosen[replicas - 1].stripes
    return [room._replace(stripes=share) for room in chosen if (share := min(room.stripes, highest) // replicas) > 0]


def _by_turns(rooms: Sequence[Room]) -> list[Room]:
    """The rooms in an order in which neighbours are in different zones, as far as there are enough zones."""
    zones: dict[str, list[Room]] = {}
    for room in rooms:
        zones.setdefault(room.zone, []).append(room)
    if len(zones) == 1:
        return list(rooms)
    # Every zone's rooms are spread evenly over the circle, the largest zones first.
    placed = [
        ((turn + 0.5) / len(members), order, room)
        for order, members in enumerate(sorted(zones.values(), key=len, reverse=True))
        for turn, room in enumerate(members)
    ]
    return [room for _, _, room in sorted(placed, key=_position)]


def _position(placed: tuple[float, int, Room]) -> tuple[float, int]:
    return placed[0], placed[1]


def _share(stripes: int, lane: int, lanes: int) -> int:
    """The number of a band's stripes that one extent gets when they are dealt out in turn."""
    return -(-(stripes - lane) // lanes)


def check_room(command: PlanRegion, replicas: int, chosen: Sequence[Room]) -> int:
    """How many stripes a region takes. Raises `CapacityExceeded` if these lenders have too little room for it."""
    stripes = stripes_for(command.size_bytes)
    free_bytes = room_for(chosen, replicas) * STRIPE_BYTES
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
