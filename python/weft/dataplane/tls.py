"""TLS for the data plane: the certificate that this process uses, and functions to create certificates.

Once TLS is on, a process uses it for every new connection and never falls back to plain TCP. A peer is refused if its
name is not in its certificate. So processes that are not nodes use the machine's name, a colon and their own name.
"""

from weft import _native
from weft._native import leave_tls, make_authority, renew_tls
from weft.dataplane.encryption import is_encrypting

__all__ = ["issue_certificate", "leave_tls", "make_authority", "prepare_tls", "renew_tls", "tls_names", "uses_tls"]


def prepare_tls(*, authority: bytes, certificate: bytes, key: bytes) -> tuple[str, ...]:
    """Use TLS for new connections. Returns the names in the certificate, the machine's first.

    Raises Misconfigured naming the variable when the three files do not belong together, or the certificate is not
    valid now.
    """
    return tuple(_native.use_tls(authority=authority, certificate=certificate, key=key))


def tls_names() -> tuple[str, ...] | None:
    """The names in the certificate in use; None without TLS."""
    names = _native.tls_names()
    return None if names is None else tuple(names)


def uses_tls() -> bool:
    """Whether this process encrypts its TCP connections, with certificate files or as its cluster requires."""
    return is_encrypting() or tls_names() is not None


def issue_certificate(authority_key: str, names: tuple[str, ...], *, now_s: int, lasts_s: int) -> tuple[str, str]:
    """Create a certificate for a machine with these names, and its key, both as PEM. Raises BadArgument."""
    return _native.issue_certificate(authority_key=authority_key, names=list(names), now_s=now_s, lasts_s=lasts_s)
