"""The addresses of this machine's network interfaces, without those that lead to its own containers."""

import fcntl
import os
import re
import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

# netdevice(7): reads an interface's IPv4 address.
_SIOCGIFADDR: Final = 0x8915
_IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")
"""proc(5): an address in each line, then its interface's index, prefix, scope, flags and name."""
_UNUSABLE: Final = 0x20 | 0x40 | 0x08
"""rtnetlink(7): deprecated, tentative, or a duplicate of another machine's."""
_INTERNAL: Final = re.compile(r"lo$|docker|br-[0-9a-f]{12}$|veth|virbr|cni|podman|lxcbr|lxdbr|flannel|cali|cilium")
"""Interfaces that lead to this machine's own containers and virtual machines."""


def interface_addresses(wanted: str | None) -> Iterator[tuple[str, str]]:
    """The addresses of this machine that others may reach, IPv4 first, each with its interface."""
    names = _names(wanted)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
        for name in names:
            try:
                answer = fcntl.ioctl(asking, _SIOCGIFADDR, struct.pack("256s", name.encode()[:15]))
            except OSError:
                continue
            yield name, socket.inet_ntoa(answer[20:24])
    yield from ((name, str(address)) for name, address in _of_ipv6(names) if not address.is_link_local)


def link_local_addresses(wanted: str | None = None) -> list[tuple[str, str]]:
    """The IPv6 addresses that are valid only on one link, each with its interface. Every connected one has such."""
    return [(name, str(address)) for name, address in _of_ipv6(_names(wanted)) if address.is_link_local]


def _names(wanted: str | None) -> list[str]:
    return [name for _, name in socket.if_nameindex() if name == wanted or not _INTERNAL.match(name)]


def _of_ipv6(names: list[str]) -> Iterator[tuple[str, IPv6Address]]:
    try:
        lines = _IPV6_ADDRESSES.read_bytes().splitlines()
    except OSError:
        return  # The kernel has no IPv6.
    for line in lines:
        digits, _, _, _, flags, name = map(os.fsdecode, line.split())
        if name in names and not int(flags, 16) & _UNUSABLE:
            yield name, IPv6Address(bytes.fromhex(digits))
