"""Access to arrays without an attachment, and names of shared values. Unknown fields are refused."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.endpoints import EndpointInfo
from weft.api.fields import Count, Name, NodeIdText, RegionNameText
from weft.api.regions import RegionInfo
from weft.api.route import REGION_ERRORS, WRITE_ERRORS, Route
from weft.model import errors
from weft.model.array_rows import RowHistory
from weft.model.stripes import REGION_LENDERS_MAX


class ArrayGrantBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to read and write an array's elements. `holder` is a readable name for the process.

    `failed` are lenders that did not respond under the grant of `generation`. If that is still current, their replicas
    are dropped where others have the extent. A grant for `repair` may write to a sealed array. With `forwards`, the
    caller writes only to the first replica of each extent.
    """

    holder: Name
    failed: Annotated[list[NodeIdText], Meta(max_length=REGION_LENDERS_MAX)] = []
    generation: Count = 0
    repair: bool = False
    forwards: bool = False


class ArrayGrant(msgspec.Struct, frozen=True, kw_only=True):
    """A grant, with the layout in which it is valid. That lists only the copies that writers have to write to.

    `is_current` tells that no other coordinator can have given a newer one. Extents that wait for their lenders count
    as lost.
    """

    grant: bytes
    generation: int
    cluster_id: str
    region: RegionInfo
    endpoints: dict[str, EndpointInfo]
    is_current: bool = False
    rows: RowHistory | None = None


class PublishBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The name under which a shared value or a loaded array is found, and whether to fail if another has it.

    With `seals`, a temporary array that was never mapped is sealed first. That does not wait for its lenders, so all of
    its writes must have returned.
    """

    alias: RegionNameText
    keeps_existing: bool = False
    seals: bool = False


ARRAYS: Final[tuple[Route, ...]] = (
    Route(
        operation="grant_array",
        method="POST",
        path="/regions/{name}/grants",
        summary=(
            "A grant for an array's elements. Waits up to 100 ms while the array is only planned. Lenders reject the "
            "grant once the array is sealed or its layout changes."
        ),
        body=ArrayGrantBody,
        reply=ArrayGrant,
        errors=(*REGION_ERRORS, errors.RegionNotReady, errors.AttachmentConflict, errors.NotYet, *WRITE_ERRORS),
    ),
    Route(
        operation="publish_region",
        method="POST",
        path="/regions/{name}/publish",
        summary=(
            "Atomically assign an alias to a sealed region. The previous region is deleted after its last reader "
            "detaches."
        ),
        body=PublishBody,
        reply=RegionInfo,
        errors=(*REGION_ERRORS, errors.RegionNotReady, errors.RegionNotSealed, errors.RegionExists, *WRITE_ERRORS),
    ),
)
