"""The names and owners that users know their regions by."""

import re
from typing import Final

from weft.model.actor import user_of
from weft.model.region import Region

_OF_JOB: Final = re.compile(r"(run/[^/]*-\d+-[0-9a-f]+)/\d+")
_OF_PRIVATE_ATTACHMENT: Final = re.compile(r"(private/[^/]+)/\d+")


def job_of(region: Region) -> str | None:
    """The name of the job of `weft run` that a region belongs to."""
    return _whole_of(region, _OF_JOB)


def item_name(region: Region) -> str:
    """All regions of a job are one item, and so are those with the changed pages of a private attachment."""
    return job_of(region) or _whole_of(region, _OF_PRIVATE_ATTACHMENT) or region.alias or region.name


def owner_of(region: Region) -> str | None:
    """The user that created it, if its client has reported one."""
    return user_of(region.created_by) or None


def _whole_of(region: Region, pattern: re.Pattern[str]) -> str | None:
    found = pattern.fullmatch(region.name) if region.temporary and region.array is None else None
    return None if found is None else found[1]
