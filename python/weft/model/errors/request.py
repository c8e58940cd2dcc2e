"""Errors in the form of a request, its credentials or the settings, independent of its subject."""

# ruff: noqa: N818 — errors name the situation, and the situation is not called "error".

from weft.model.errors.tree import Failed, Invalid, NotFound, Rejected, Unauthorized
from weft.model.shortening import shortened
from weft.model.url_redaction import redact


class RouteNotFound(NotFound, code="ROUTE_NOT_FOUND"):
    """There is no route with that path."""


class MalformedJson(Invalid, code="MALFORMED_JSON"):
    """The body is not JSON."""


class InvalidField(Invalid, code="INVALID_FIELD"):
    """A field has an invalid value. Facts: field."""


class BadAddress(Invalid, code="BAD_ADDRESS"):
    """A page address is neither decimal nor hexadecimal. Facts: field."""


class BodyTooLarge(Invalid, code="BODY_TOO_LARGE"):
    """The request body exceeds the route's size limit. Facts: limit_bytes."""


class HeadTooLarge(Invalid, code="HEAD_TOO_LARGE"):
    """The request line and the headers are too long. Facts: limit_bytes."""


class MethodNotAllowed(Invalid, code="METHOD_NOT_ALLOWED"):
    """The route does not support this method. Facts: allowed."""


class UnsupportedMedia(Invalid, code="UNSUPPORTED_MEDIA"):
    """The body's content type is not JSON. Facts: media_type."""


class CrossOrigin(Rejected, code="CROSS_ORIGIN"):
    """A request without a token is cross-origin, or has an unknown `Host` header. Facts: origin or host."""


class ReadOnlyToken(Rejected, code="READ_ONLY_TOKEN"):
    """The request needs full access, and its token is read-only."""


class BadArgument(Invalid, ValueError, code="bad_argument"):
    """An argument is invalid or out of range."""


class MissingToken(Unauthorized, code="MISSING_TOKEN"):
    """The request's token is missing or malformed. Facts: number, which the node API uses."""


class BadToken(Unauthorized, code="BAD_TOKEN"):
    """The token is not accepted. Facts: number, which the node API uses."""


class BadSignature(Rejected, code="bad_signature"):
    """A signature does not match the public key, the message or its purpose. Facts: public_key."""


class Misconfigured(Rejected, code="misconfigured"):
    """A setting is invalid; the message names the variable. Facts: variable."""

    def __init__(self, message: str, /, **facts: object) -> None:
        # Many messages repeat the setting, which may be a URL.
        super().__init__(redact(shortened(message)), **facts)


class NotReached(Failed, code="NOT_REACHED", temporary=True):
    """Timed out waiting for the log to reach a position. Facts: position, at_least."""
