"""Finds the coordinator of a pickled cluster whose URL is a loopback address, when another machine unpickles it."""

import hashlib
import os
import socket
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from weft import config
from weft.dataplane.own_address import own_address
from weft.model.errors import Misconfigured

Origin = tuple[str, str | None, bytes | None]
"""Where a cluster was pickled: the network namespace, its address for other machines, and a digest of the secret."""


def origin_of(url: str, secret: bytes | None) -> Origin | None:
    """What another machine needs to find this coordinator; None if the URL means the same everywhere."""
    if not _is_loopback(url):
        return None
    return _namespace(), own_address(), _digest(secret) if secret is not None else _own_digest()


def url_from(origin: Origin, url: str) -> str:
    """The URL at which this process reaches the coordinator that the origin reached at `url`.

    This machine's own setting comes first if it has the same secret: the origin may have several networks, or a tunnel.
    """
    namespace, address, digest = origin
    if namespace == _namespace():
        return url
    with suppress(Misconfigured):
        if not _is_loopback(configured := config.coordinator_url(os.environ)) and digest in (None, _own_digest()):
            return configured
    if address is None or config.is_own_address(address):
        return url
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    return parts._replace(netloc=config.join_address(address, port)).geturl()


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    return config.is_loopback(host) or config.is_wildcard(host)


def _namespace() -> str:
    """Identifies the processes that share this one's loopback interface."""
    try:
        inode = Path("/proc/self/ns/net").stat().st_ino
    except OSError:
        inode = 0
    return f"{socket.gethostname()} {inode}"


def _own_digest() -> bytes | None:
    with suppress(Misconfigured):
        if (secret := config.find_secret(os.environ)) is not None:
            return _digest(secret)
    return None


def _digest(secret: bytes) -> bytes:
    """Two bytes tell clusters apart, and are too few to check guesses of the secret against."""
    return hashlib.sha256(b"weft pickled cluster\0" + secret).digest()[:2]
