"""The names and owners that users know their regions by."""

import re
from typing import Final

from weft.model.region import Region

_OF_JOB: Final = re.compile(r"(run/[^/]*-\d+-[0-9a-f]{8})/\d+")


def job_of(region: Region) -> str | None:
    """The name of the job of `weft run` that a region belongs to."""
    found = _OF_JOB.fullmatch(region.name) if region.temporary and region.array is None else None
    return None if found is None else found[1]


def item_name(region: Region) -> str:
    """All regions of a job are one item."""
    return job_of(region) or region.alias or region.name


def owner_of(region: Region) -> str | None:
    """The user that created it, if its client has reported one."""
    return (region.created_by or "").rpartition("@")[0] or None
