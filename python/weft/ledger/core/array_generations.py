"""The generation under which an array's elements are read and written.

Processes that index an array have no attachment, so the coordinator never waits for them. They all get a grant of the
region's floor. Whatever they must not miss raises the floor: lenders then refuse them, and they ask again.

An unsealed array has an exclusive attachment exactly when its floor equals its generation. The floor is that
attachment's then, and stays. The floor of a sealed array stays too, because its mappings need it.
"""

import msgspec

from weft.model.ids import Generation
from weft.model.region import Region


def takes_writers(region: Region) -> bool:
    """Whether a region is an array that any number of processes may write now."""
    return region.array is not None and not region.sealed and region.floor > region.generation


def fenced(region: Region, at_least: int = 0) -> Region:
    """The region with a floor above every grant of its writers. Other regions are unchanged."""
    if not takes_writers(region):
        return region
    return msgspec.structs.replace(region, floor=Generation(max(region.floor + 1, at_least)))
