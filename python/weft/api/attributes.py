"""The attributes of arrays. Each value travels as JSON text in a string, so that it may be NaN or infinite."""

from typing import Final

import msgspec

from weft.api.fields import RegionIdText, Text
from weft.api.route import REGION_ERRORS, WRITE_ERRORS, Route
from weft.model import errors


class AttributesQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The array's `region_id` and `created_at`, which tell it from a later one of the same name."""

    region_id: RegionIdText
    created_at: Text


class AttributesBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Remove the attributes in `removed`, which must exist, or all with `clears`. Then set `values`, each a JSON text.

    `region_id` and `created_at` tell the array from a later one of the same name.
    """

    region_id: RegionIdText
    created_at: Text
    values: dict[str, str] = {}
    removed: list[str] = []
    clears: bool = False


class AttributesInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The JSON text of each attribute."""

    values: dict[str, str]


class AttributesStored(msgspec.Struct, frozen=True, kw_only=True):
    """The change is in the log."""

    region_id: str


ATTRIBUTES: Final[tuple[Route, ...]] = (
    Route(
        operation="show_attributes",
        method="GET",
        path="/regions/{name}/attributes",
        summary="The attributes of an array.",
        query=AttributesQuery,
        reply=AttributesInfo,
        errors=(*REGION_ERRORS, errors.Unavailable),
    ),
    Route(
        operation="change_attributes",
        method="POST",
        path="/regions/{name}/attributes",
        summary="Atomically set and remove attributes of an array. Together they can have 64 KiB.",
        body=AttributesBody,
        reply=AttributesStored,
        errors=(*REGION_ERRORS, errors.RegionSealed, *WRITE_ERRORS),
    ),
)
