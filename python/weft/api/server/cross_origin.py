"""Refuses requests that web pages of other sites send to a server without tokens.

Any page that is open in a browser of this machine can send requests to 127.0.0.1. It cannot read the answers, but a
POST has its effect all the same. Three things give such a request away, and a page can forge none of them:

    Origin, Sec-Fetch-Site   the browser says which site the page is from
    Content-Type             a page can send JSON to another site only if that site allows it, and this one never does
    Host                     a page whose own name suddenly leads to 127.0.0.1 (DNS rebinding) still sends that name

A request with a valid token needs no such check, because browsers add no tokens by themselves.
"""

import ipaddress
from collections.abc import Collection, Iterable
from typing import Final

from weft.model.errors import CrossOrigin, UnsupportedMedia

_READING: Final = frozenset({"GET", "HEAD"})
_OWN_PAGES: Final = (b"same-origin", b"none")
"""Values of Sec-Fetch-Site for pages of this server, and for addresses that a person typed."""
_FORM: Final = b"application/x-www-form-urlencoded"
"""What `curl -d` sends unless told otherwise, and a form. Browsers send the Origin of a form, and curl does not."""
_SIMPLE_MEDIA: Final = (b"text/plain", b"multipart/form-data")
_HOSTS_REMEMBERED_MAX: Final = 64


class CrossOriginGuard:
    """Checks requests that came without a token. `host_names` are this server's names; None accepts every name."""

    def __init__(self, host_names: Collection[str] | None = None) -> None:
        self._names = None if host_names is None else frozenset(name.lower().rstrip(".") for name in host_names)
        self._accepted: set[bytes] = set()
        """Host headers that were accepted before, as nearly all requests have the same few."""

    def check(self, method: str, headers: Iterable[tuple[bytes, bytes]]) -> None:
        """Raise `CrossOrigin` or `UnsupportedMedia` if another site's page may have sent the request."""
        host = origin = site = media = None
        for name, value in headers:
            if name == b"host":
                host = value
            elif name == b"origin":
                origin = value
            elif name == b"sec-fetch-site":
                site = value
            elif name == b"content-type":
                media = value
        if host is not None and host not in self._accepted:
            self._check_host(host)
        if site not in _OWN_PAGES:
            is_foreign = (
                origin.partition(b"://")[2].lower() != (host or b"").lower()
                if origin is not None
                else site is not None and method not in _READING
            )
            if is_foreign:
                page = "another site" if origin is None else origin.decode("latin-1")
                raise CrossOrigin(
                    f"cross-origin requests from {page} require a token; set WEFT_TOKENS for this server, and have "
                    "the page send one",
                    origin=page,
                )
        if media is not None and method not in _READING:
            kind = media.partition(b";")[0].strip().lower()
            if kind in _SIMPLE_MEDIA or (kind == _FORM and (origin is not None or site is not None)):
                named = kind.decode("latin-1")
                raise UnsupportedMedia(f"the body must be application/json, not {named}", media_type=named)

    def _check_host(self, host: bytes) -> None:
        name = _name_of(host.decode("latin-1"))
        if self._names is not None and not _is_local(name) and name not in self._names:
            raise CrossOrigin(
                f"this server is not known as {name}: use its address or localhost, or start it with "
                f"--advertise http://{host.decode('latin-1')}",
                host=name,
            )
        if len(self._accepted) < _HOSTS_REMEMBERED_MAX:
            self._accepted.add(host)


def _name_of(host: str) -> str:
    """The name or address in a Host header, without the port."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0].lower().rstrip(".")


def _is_local(name: str) -> bool:
    """Whether a name needs no DNS: an address, or a name that stands for this machine (RFC 6761)."""
    if name == "localhost" or name.endswith(".localhost"):
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
