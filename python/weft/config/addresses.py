"""Addresses: host:port and URLs as people write them, and which machines can reach them."""

import contextlib
import ipaddress
import re
import socket
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from weft.config.reading import clean
from weft.model.constants import URL_LENGTH_MAX
from weft.model.decoding import decode_count
from weft.model.errors import Misconfigured

_HOST_LENGTH_MAX: Final = 255
_HOSTS_FILE: Final = Path("/etc/hosts")


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach a bind address. Names other than localhost count as reachable by others."""
    if host == "localhost":
        return True
    try:
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return False
    # A socket for both IPv4 and IPv6 shows an IPv4 peer as ::ffff:127.0.0.1.
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def own_names(*configured: str | None) -> frozenset[str]:
    """The names by which programs may know a server here: configured ones, the hostname, and all in /etc/hosts.

    Of names in the DNS, anybody can have one lead to this machine, so only configured ones count.
    """
    names = {name for name in configured if name}
    try:
        lines = _HOSTS_FILE.read_text(errors="replace").splitlines()
    except OSError:
        lines = []
    in_file = {name for line in lines for name in line.partition("#")[0].split()[1:]}
    return frozenset(names | in_file | {socket.gethostname()})


def is_wildcard(host: str) -> bool:
    """Whether a bind address stands for every address of the machine. Other machines cannot connect to it."""
    try:
        return host == "*" or ipaddress.ip_address(host.strip("[]")).is_unspecified
    except ValueError:
        return False


def every_address() -> str:
    """The bind address that stands for every address of this machine, of IPv4 and of IPv6 if the kernel has both."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as probe:
        probe.bind(("::", 0))
        if not probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
            return "::"
    return "0.0.0.0"  # noqa: S104 - callers decide who may connect.


def is_own_address(host: str) -> bool:
    """Whether this machine has an address, so that a server can bind it."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((host, 0))
        except OSError:
            return False
    return True


def resolve_host(host: str, variable: str) -> str:
    """The address of a host name, IPv4 if it has both; an address stays as it is. Raises `Misconfigured`."""
    try:
        return str(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        pass
    check_host(host, variable)
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise Misconfigured(f"cannot resolve {variable} {host}: {error.strerror}", variable=variable) from error
    return str(min(found, key=lambda one: one[0] != socket.AF_INET)[4][0])


def route_from(host: str) -> str:
    """The local address for packets to `host`. Nothing is sent: connecting a UDP socket only chooses a route."""
    try:
        family, _, _, _, address = socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(address)
            found: str = probe.getsockname()[0]
            return found
    except OSError as error:
        raise Misconfigured(
            f"this machine has no route to {host}: {error.strerror}; pass --host", variable="--host"
        ) from error


def join_address(host: str, port: int) -> str:
    """Format host:port, with brackets for an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host and not host.startswith("[") else f"{host}:{port}"


def split_address(address: str, variable: str) -> tuple[str, int]:
    """Split host:port; the host may be in brackets. Raises `Misconfigured`, naming the variable."""
    host, colon, port = clean(address).rpartition(":")
    if not colon or not host or (":" in host and not host.startswith("[")):
        raise Misconfigured(f"{variable} is not host:port: {address!r}", variable=variable)
    return host.strip("[]"), parse_port(port, variable)


def parse_web_address(text: str, name: str) -> str:
    """Parse a URL or host:port; returns a URL without a slash at the end. Raises `Misconfigured`, naming `name`."""
    address = clean(text)
    full = address if "://" in address else f"http://{address}"
    if not is_web_url(full):
        # In a malformed URL, nothing delimits the login or the query.
        shown = f": {text!r}" if set(text).isdisjoint("@?") else ""
        raise Misconfigured(
            f"{name} is not an address{shown}; use http://HOST:PORT or HOST:PORT, with an IPv6 address in brackets",
            variable=name,
        )
    return full.rstrip("/")


def parse_web_addresses(text: str, name: str) -> tuple[str, ...]:
    """Parse comma-separated addresses. A login or a path may contain commas, so the next needs a scheme."""
    text = clean(text)
    separator = r",\s*(?=https?://)" if re.search(r"@|[^:/]/[^/,]", text) else ","
    parts = [part for part in re.split(separator, text) if part.strip()] or [text]
    return tuple(dict.fromkeys(parse_web_address(part, name) for part in parts))


def is_base_url(url: str) -> bool:
    """Whether this is a URL without a login, to which a request's path can be appended."""
    return set(url).isdisjoint("?#@\\") and is_web_url(url)


def is_web_url(url: str) -> bool:
    """Whether this is an http or https URL with a host and, if it has a port, a valid one."""
    try:
        parts = urlsplit(url)
        is_clean = len(url) <= URL_LENGTH_MAX and url.isprintable() and " " not in url
        return is_clean and parts.scheme in ("http", "https") and _is_host(parts.hostname or "") and parts.port != 0
    except ValueError:
        return False


def check_host(host: str, variable: str) -> None:
    """Raises `Misconfigured` for text that cannot be the name or address of a host."""
    if not _is_host(host):
        raise Misconfigured(f"{variable} is not a host name or an IP address: {host!r}", variable=variable)


def _is_host(host: str) -> bool:
    """Whether a resolver can be asked for this name or address."""
    try:
        return 0 < len(host) <= _HOST_LENGTH_MAX and host.isprintable() and bool(host.encode("idna"))
    except UnicodeError:
        return False


def parse_port(text: str, variable: str) -> int:
    """Parse a port; 0 means any. Raises `Misconfigured`, naming the variable."""
    if (port := decode_count(text, 65_535)) is None:
        raise Misconfigured(f"{variable} is not a port: {text!r}", variable=variable)
    return port


def reachable_host(host: str) -> str:
    """Replace a wildcard address, which cannot be connected to, by loopback."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host.strip("[]"), host)  # noqa: S104 — compared, not bound.
