"""Maps errors to HTTP statuses, and to the error body of each API.

Error classes do not know HTTP; only this file gives them a status. A class without a row uses that of its nearest
ancestor.
"""

from enum import StrEnum
from typing import Any, Final

from weft.model import errors
from weft.model.errors import WeftError


class Family(StrEnum):
    """The API that a route belongs to, which decides the form of its errors."""

    CLUSTER = "cluster"
    POOLS = "pools"
    STORAGE = "storage"
    DA = "da"
    WEFT = "weft"


ENCRYPTION_HEADER: Final = "weft-encryption"
"""Says in every answer of a coordinator whether its cluster is encrypted: on or off."""
VERSION_HEADER: Final = "weft-version"
"""The header of each refusal with the version of Weft that refused."""
NO_SUCH_FIELD: Final = "there is no such field here"

STATUS: Final[dict[type[WeftError], int]] = {
    errors.Rejected: 400,
    errors.NotFound: 404,
    errors.Conflict: 409,
    errors.Gone: 410,
    errors.ClusterExists: 400,
    errors.NodeExists: 400,
    errors.Invalid: 400,
    errors.MalformedJson: 400,
    errors.InvalidField: 422,
    errors.BadArgument: 422,
    errors.BodyTooLarge: 413,
    errors.HeadTooLarge: 431,
    errors.MethodNotAllowed: 405,
    errors.UnsupportedMedia: 415,
    errors.Unauthorized: 401,
    errors.CrossOrigin: 403,
    errors.ReadOnlyToken: 403,
    errors.Failed: 500,
    errors.Internal: 500,
    errors.Unavailable: 503,
    errors.LenderSilent: 503,
    errors.CloudProfileOff: 503,
    errors.Busy: 503,
    errors.ShuttingDown: 503,
    errors.JournalFailed: 503,
    errors.BatchTooLarge: 413,
    errors.LayerFailed: 503,
    errors.LayerUnknown: 504,
    errors.LayerRefused: 502,
    errors.BlobTooLarge: 413,
    errors.BlobMissing: 404,
    errors.BlobDamaged: 502,
    errors.BlobForeign: 502,
    errors.NoLayer: 503,
    errors.NotAvailableYet: 504,
    errors.PrimaryUnhealthy: 409,
    errors.ReconciliationFailed: 500,
    errors.BadHex: 400,
    errors.PoolUnavailable: 503,
    errors.AdmissionRejected: 429,
    errors.QueueFullDropped: 429,
    errors.NodeUnavailable: 503,
    errors.NotReached: 504,
    errors.TimedOut: 504,
    WeftError: 500,
}

COMMON_FACTS: Final = ("number", "reason", "writer")
"""Facts that are in the errors of every API, even of those whose errors normally have no fields: the node API's numbers
40101 and 40102, the reason for a 503, from which a client knows whether its request may have been carried out, and the
writer's address, if this coordinator is not the writer."""

INVALID_PARAMS: Final = "INVALID_PARAMS"
"""The node API's code for an invalid field, with status 400."""


def status_of(error: WeftError, family: Family = Family.WEFT) -> int:
    """The HTTP status of an error in an API."""
    return status_of_class(type(error), family)


def status_of_class(kind: type[WeftError], family: Family = Family.WEFT) -> int:
    """The HTTP status of an error class in an API."""
    if family is Family.POOLS and issubclass(kind, errors.InvalidField):
        return 400
    return next(STATUS[ancestor] for ancestor in kind.__mro__ if ancestor in STATUS)


def code_of_class(kind: type[WeftError], family: Family = Family.WEFT) -> str:
    """The code of an error class in an API."""
    return INVALID_PARAMS if family is Family.POOLS and issubclass(kind, errors.InvalidField) else kind.code


def envelope(error: WeftError, family: Family) -> dict[str, Any]:
    """The body of an error, in the form of an API."""
    facts = {name: error.facts[name] for name in COMMON_FACTS if name in error.facts}
    fields = {"fields": facts} if facts else {}
    if family is Family.CLUSTER:
        return {"detail": error.message, "code": error.code, **fields}
    if family is Family.POOLS:
        return {
            "success": False,
            "message": error.message,
            "node_id": error.facts.get("node_id"),
            "code": code_of_class(type(error), family),
            **fields,
        }
    if family is Family.DA:
        return {"success": False, "error": error.message, "code": error.code, **fields}
    if isinstance(error, errors.ReconciliationFailed):
        # The storage API's own form: `error` is the code, and the report is beside it.
        return {"error": error.code, "message": error.message, "report": error.facts.get("report"), "code": error.code}
    body = {"error": error.message, "code": error.code, "fields": error.facts, "temporary": error.temporary}
    if family is Family.STORAGE and "node_id" in error.facts:
        # In the storage API, `node_id` is at the top level. Weft has it in `fields` too.
        body["node_id"] = error.facts["node_id"]
    return body
