"""Errors of the data plane: a peer refused a request, or a machine, a connection or a page failed."""

# ruff: noqa: N818 — errors name the situation, and the situation is not called "error".

from weft.model.errors.tree import Failed, RefusedByPeer


class BadFrame(RefusedByPeer, code="bad_frame"):
    """The peer could not decode a message."""


class UnsupportedVersion(RefusedByPeer, code="unsupported_version"):
    """The peers have no wire protocol version in common."""


class WrongCluster(RefusedByPeer, code="wrong_cluster"):
    """The peer belongs to another cluster."""


class WrongSecret(RefusedByPeer, code="wrong_secret"):
    """The peers have different cluster secrets."""


class TlsMismatch(RefusedByPeer, code="tls_mismatch"):
    """One peer uses TLS and the other does not."""


class CertificateRefused(RefusedByPeer, code="certificate_refused"):
    """One peer rejected the other's certificate; the message gives the reason and the peer."""


class FlushInterrupted(RefusedByPeer, code="flush_interrupted"):
    """A program that had an array mapped ended during a flush, so the array mixes old and new pages."""


class NotAuthenticated(RefusedByPeer, code="not_authenticated"):
    """A request arrived before the handshake completed."""


class GrantForged(RefusedByPeer, code="grant_forged"):
    """The grant is not signed by this cluster."""


class GrantExpired(RefusedByPeer, code="grant_expired"):
    """The grant has expired."""


class StaleGeneration(RefusedByPeer, code="stale_generation"):
    """This attachment was fenced by a newer one."""


class ExtentLost(RefusedByPeer, code="extent_lost"):
    """The lender has lost the extent, most likely in a restart. It never returns zeros instead."""


class UnknownHandle(RefusedByPeer, code="unknown_handle"):
    """The handle was never opened on this connection, or was closed."""


class OutOfRange(RefusedByPeer, code="out_of_range"):
    """The range is out of bounds."""


class ReadOnly(RefusedByPeer, code="read_only"):
    """The grant has no write permission."""


class TooLarge(RefusedByPeer, code="too_large"):
    """The request exceeds the peer's size limit."""


class NotSupported(RefusedByPeer, code="not_supported"):
    """The peer recognizes this request type but does not support it."""


class Busy(Failed, code="busy", temporary=True):
    """The peer is overloaded."""


class ShuttingDown(Failed, code="shutting_down", temporary=True):
    """The peer is shutting down."""


class NoMemory(Failed, code="no_memory"):
    """The machine does not have enough free memory for the request."""


class PeerInternal(Failed, code="internal"):
    """An internal error in the peer."""


class TimedOut(Failed, code="timed_out", temporary=True):
    """The operation timed out."""


class Disconnected(Failed, code="disconnected", temporary=True):
    """The connection closed during a request."""


class Unreachable(Failed, code="unreachable", temporary=True):
    """The connection could not be established."""


class Cancelled(Failed, code="cancelled"):
    """The caller cancelled the request."""


class Closed(Failed, code="closed"):
    """A Python object, such as an endpoint, was used after it was closed."""


class StillExported(Failed, BufferError, code="still_exported"):
    """Memory cannot be unmapped while arrays or views still use it."""


class PageUnavailable(Failed, code="page_unavailable"):
    """A page could not be read. Facts: region, offset, node, reason."""


class NoPrivilege(Failed, code="no_privilege"):
    """The kernel denied permission for the operation."""
