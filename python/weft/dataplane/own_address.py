"""The address at which other machines reach this one."""

import ipaddress
import socket
from typing import Final

from weft.dataplane.network_interfaces import interface_addresses, link_local_addresses

_FAMILIES: Final = ("0.0.0.0", "::")  # noqa: S104 - compared with, not bound to
_OUTWARD: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""Addresses for documentation (RFC 5737, RFC 3849). Asking the kernel for the route there sends nothing."""


def outward_address(family: socket.AddressFamily = socket.AF_INET) -> str | None:
    """The address that this machine uses for outgoing connections, at which others reach it; None without a route."""
    with socket.socket(family, socket.SOCK_DGRAM) as out:
        try:
            out.connect((dict(_OUTWARD)[family], 9))
        except OSError:
            return None
        address: str = out.getsockname()[0]
        return address


def reached_at(host: str) -> str:
    """The address at which others reach a listener on `host`. If that is every address of the machine, picks the
    outgoing one.
    """
    address = ipaddress.ip_address(host)
    if not address.is_unspecified:
        return host
    # A listener at `::` also accepts IPv4.
    outward = outward_address(socket.AF_INET6) if address.version == 6 and socket.has_ipv6 else None
    return outward or outward_address() or "127.0.0.1"


def own_address(among: str | None = None) -> str | None:
    """The address of this machine for outgoing connections, or its first one in a network without a way out.

    `among` restricts the choice: to an interface by its name, or with `::` or `0.0.0.0` to IPv6 or IPv4. Without it, an
    IPv4 address is preferred. None if there is no such address that others may reach.
    """
    known = [
        address
        for name, address in interface_addresses(among)
        if among in (None, name) or (among in _FAMILIES and (":" in address) is (among == "::"))
    ]
    outward = (outward_address(family) for family in (socket.AF_INET, socket.AF_INET6))
    return next((address for address in outward if address in known), known[0] if known else None)


def reachable_address(among: str | None = None) -> str | None:
    """`own_address`, or else a link-local one, as on a cable without a router. The data plane finds its interface."""
    on_link = (address for name, address in link_local_addresses(among) if among in (None, "::", name))
    return own_address(among) or next(on_link, None)


def own_addresses(among: str | None = None) -> list[str]:
    """Every address of this machine that others may reach, the one of `own_address` first.

    `among` is as there, or one of the addresses.
    """
    known = [address for _, address in interface_addresses(None)]
    if among is not None and not chooses_among(among):
        return [address for address in known if address == among]
    first = own_address(among)
    named = {address for name, address in interface_addresses(among) if among in (None, name)}
    others = [one for one in known if one in named or (among in _FAMILIES and (":" in one) is (among == "::"))]
    return [] if first is None else [first, *(one for one in others if one != first)]


def chooses_among(host: str) -> bool:
    """Whether a host stands for several addresses of this machine: a family, or an interface."""
    return host in _FAMILIES or host in (name for _, name in socket.if_nameindex())
