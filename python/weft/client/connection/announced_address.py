"""Where a node or a member listens, and the address that it announces. Both are found unless they are set.

An address that was found may change: another Wi-Fi, a new DHCP lease, a network that comes up later than the node. So a
node listens at every address of its machine, and looks for the announced one again and again. One that is set may
belong to another machine, such as a router that forwards the port. An interface such as `tailscale0` stands for the
address that it has at the time, and `::` for the machine's IPv6 address.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from weft import config
from weft.config.addresses import check_host
from weft.dataplane.own_address import chooses_among, reachable_address
from weft.model.errors import Misconfigured

ADDRESS_CHECK_MS: Final = 1_000
"""How often a node checks whether its machine has another address. A check costs a few microseconds, and no peer
reaches the node's memory until the new address is announced."""

_ONLY_HERE = "127.0.0.1"

RouteTo = Callable[[str], str]


class Addresses(NamedTuple):
    """The address to bind, and the one to announce. `changes` means that the second has to be looked for again."""

    listen_host: str
    host: str
    changes: bool


def choose_addresses(url: str, host: str | None, listen: str | None, route_to: RouteTo | None = None) -> Addresses:
    """Choose both addresses from the coordinator's URL, and from --host and --listen where they are given.

    --host without --listen is also bound if this machine has it. Raises `Misconfigured` for a name without an address.
    """
    given = None if host is None or chooses_among(host) else _resolve(host)
    if listen is None:
        listen = _where_to_listen(url, host, given)
    check_host(listen, "--listen")
    if not config.is_wildcard(listen) and given is None:
        return Addresses(listen, listen, changes=False)
    try:
        announced = find_host(url, host, route_to)
    except Misconfigured:
        # The network is not up yet. The node joins once the coordinator can be reached, and then has an address.
        announced = _ONLY_HERE
    return Addresses(listen, announced, changes=given is None or given != (host or "").strip("[]"))


def find_host(url: str, host: str | None, route_to: RouteTo | None = None) -> str:
    """The address at which others reach this machine now. Raises `Misconfigured` if there is no network."""
    if host is None or host == "0.0.0.0":  # noqa: S104 - compared with, not bound to
        *earlier, last = map(_host_of, config.with_known_coordinators(os.environ, [url]))
        for coordinator in earlier:
            # In a container network, a coordinator that is down has no address.
            with suppress(Misconfigured):
                return (route_to or _address_towards)(coordinator)
        return (route_to or _address_towards)(last)
    if not chooses_among(host):
        return _resolve(host)
    if (found := reachable_address(host)) is None:
        raise Misconfigured(f"this machine has no address at {host} yet", variable="--host")
    return found


def _where_to_listen(url: str, host: str | None, given: str | None) -> str:
    if given is None:
        is_alone = host is None and config.is_loopback(_host_of(url))
        return _ONLY_HERE if is_alone else host if host and config.is_wildcard(host) else config.every_address()
    return given if config.is_own_address(given) else config.every_address()


def _resolve(host: str) -> str:
    """The address of a name. Many systems have 127.0.1.1 for their own, which others cannot use."""
    address = config.resolve_host(host, "--host")
    is_own_name = config.is_loopback(address) and host != "localhost" and address != host.strip("[]")
    return reachable_address() or _ONLY_HERE if is_own_name else address


def _address_towards(coordinator: str) -> str:
    """The address that this machine uses to reach the coordinator. If that runs here, the one that others reach."""
    return reachable_address() or _ONLY_HERE if config.is_loopback(coordinator) else config.route_from(coordinator)


def _host_of(url: str) -> str:
    host = urlsplit(url).hostname
    assert host is not None, "a parsed coordinator URL has a host"
    return host
