"""The requests to validators and to the emergency server. The coordinator does not serve them."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from weft.api.fields import Count
from weft.api.route import Route
from weft.model import errors
from weft.model.access import KeyText
from weft.model.patterns import exact

LAYER_LIST_MAX: Final = 1_000
"""Blobs on one page of a server's list, about 150 KB."""
CommitmentText = Annotated[str, Meta(pattern=exact("[0-9a-f]{64}", "64 lower-case hex digits"))]
SignatureText = Annotated[str, Meta(pattern=exact("[0-9a-f]{128}", "128 lower-case hex digits"))]
ValidatorText = Annotated[
    str, Meta(pattern=exact("[A-Za-z0-9_.-]{1,128}", "1 to 128 letters, digits, dots, dashes or underscores"))
]


class BlobsQuery(Struct, frozen=True, kw_only=True, rename={"after": "from"}):
    """Which part of the list to return: `limit` blobs after the height `from`."""

    after: Count = 0
    limit: Annotated[int, Meta(ge=1, le=LAYER_LIST_MAX)] = LAYER_LIST_MAX


class BlobLine(Struct, frozen=True, kw_only=True):
    """One stored blob."""

    commitment: CommitmentText
    height: Count
    size_bytes: Count


class BlobList(Struct, frozen=True, kw_only=True):
    """Part of the list, in order of height. `next` is the `from` of the next part."""

    blobs: list[BlobLine]
    next: Count
    is_end: bool


class BlobKept(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The blob is on disk. A validator adds its name and its signature for this statement."""

    commitment: CommitmentText
    height: Count
    validator_id: ValidatorText | None = None
    signature_hex: SignatureText | None = None


class WitnessHealth(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Whether blobs can be stored now, and the server's identity."""

    status: str
    blob_count: Count
    size_bytes: Count
    height: Count
    damaged_count: Count = 0
    validator_id: ValidatorText | None = None
    public_key: KeyText | None = None


WITNESS: Final[tuple[Route, ...]] = (
    Route(
        operation="put_blob",
        method="PUT",
        path="/blob/{commitment}",
        summary="Store the request body as a blob. Responds once it is on disk.",
        reply=BlobKept,
        errors=(errors.InvalidField, errors.BodyTooLarge, errors.LayerFailed, errors.LayerUnknown),
    ),
    Route(
        operation="show_blob",
        method="GET",
        path="/blob/{commitment}",
        summary="A blob, as application/octet-stream.",
        errors=(errors.InvalidField, errors.BlobMissing, errors.BlobDamaged),
    ),
    Route(
        operation="list_blobs",
        method="GET",
        path="/blobs",
        summary="The stored blobs after a height.",
        query=BlobsQuery,
        reply=BlobList,
        errors=(errors.InvalidField,),
    ),
    Route(
        operation="show_health",
        method="GET",
        path="/health",
        summary="Whether blobs can be stored now.",
        reply=WitnessHealth,
        errors=(errors.Unavailable,),
        open_to_all=True,
    ),
    Route(
        operation="show_metrics",
        method="GET",
        path="/metrics",
        summary="Counters and gauges as Prometheus text.",
    ),
)
