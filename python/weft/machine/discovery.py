"""Finds the cluster's coordinator on the local network by multicast DNS, so that joining takes only the secret.

The machine with the coordinator announces it for as long as `weft up` runs there. A joining machine listens for a
moment, and believes only an announcement that was made with its secret; see `weft.config.announcement`. Where the
network passes on no multicast (many containers, VPNs and guest networks), nothing is found, and the address has to be
typed.
"""

import asyncio
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlsplit

import click

from weft import config
from weft.client.cluster import connect as connect_to
from weft.dataplane.own_address import own_addresses
from weft.model.errors import WeftError
from weft.runtime.command_failed import CommandFailed

_SERVICE: Final = "_weft._tcp.local."
_SEARCH_S: Final = 5.0
"""Answers take up to a second, and a machine that has just started announces itself within a few."""
_LOOK_S: Final = 1.5
"""How long `weft up` looks for other clusters, while this machine's own starts."""
_ADDRESS_CHECK_S: Final = 10.0
"""How often the coordinator's machine looks whether it has other addresses now."""
_CLUSTERS_MAX: Final = 64
"""More announcements are ignored: nobody has that many clusters in one network."""
_TRY_S: Final = 1.0


class NoClusterYet(CommandFailed):
    """The cluster to join does not answer, perhaps because its first machine has not started yet."""


def find_cluster(secret: str) -> config.Invitation:
    """Find the coordinator of the cluster with this secret, and return how to join it. Raises CommandFailed."""
    found = search(_SEARCH_S, until=lambda one: one.is_of(secret))
    for announcement in found:
        if announcement.is_of(secret):
            # Of several addresses, some may be of networks that this machine is not in.
            url = next((url for url in announcement.urls if answers(url, _TRY_S, secret)), announcement.urls[0])
            click.echo(f"weft: found the cluster of {announcement.node} at {url}")
            return config.Invitation(url, secret)
    others = f"; the clusters of {_names(found)} have different secrets" if found else ""
    raise NoClusterYet(
        f"no cluster with this secret was found on the local network{others}. If `weft up` is running there, the "
        "network may block discovery: add the address, as in --join SECRET@HOST"
    )


class OtherClusters:
    """Looks for clusters on the local network while this machine starts its own."""

    def __init__(self) -> None:
        self._found: list[config.Announcement] = []
        self._thread = threading.Thread(target=self._look, name="other-clusters", daemon=True)
        self._thread.start()

    def _look(self) -> None:
        self._found = search(_LOOK_S)

    def describe(self, own_secret: bytes | None) -> list[str]:
        """Say how this machine joins one of them instead; nothing if there are none."""
        self._thread.join()
        others = [one for one in self._found if own_secret is None or not one.is_of(own_secret.decode())]
        if not others:
            return []
        return [
            f"This network already has the cluster of {_names(others)}. To join it instead, run",
            "`weft up --join SECRET`, with the secret that `weft join` shows there.",
        ]

    def refuse_copy(self, own_secret: bytes | None) -> None:
        """Raise CommandFailed if another machine runs this cluster's coordinator already."""
        self._thread.join()
        if own_secret is not None and (running := _other_coordinator(self._found, own_secret.decode())) is not None:
            raise CommandFailed(
                f"{running}. A second one would fork the log, so weft was not started. If this machine is a clone of "
                "that one, run `weft down --forget` here, then `weft up --join` with what `weft join` prints there"
            )


async def watch_for_copies(tell: Callable[[str], None]) -> None:
    """Tell once if another machine runs this cluster's coordinator too, because one was copied from the other."""
    secret = config.find_secret(os.environ)
    if secret is None:
        return
    found = await asyncio.to_thread(search, _LOOK_S)
    if (running := await asyncio.to_thread(_other_coordinator, found, secret.decode())) is not None:
        tell(f"weft up: {running}, and their logs are diverging: stop one of them")


def _other_coordinator(found: list[config.Announcement], secret: str) -> str | None:
    """Say which other machine runs the coordinator of the cluster with this secret; None if there is none."""
    for one in found:
        hosts = [urlsplit(url).hostname or "" for url in one.urls]
        if not one.is_of(secret) or any(config.is_own_address(host) for host in hosts):
            continue
        # A machine that has got another address is still announced at the old one for a while.
        if (url := next((url for url in one.urls if answers(url, _TRY_S, secret)), None)) is not None:
            return f"this cluster's coordinator is already running on another machine: {one.node} at {url}"
    return None


def search(
    timeout_s: float, *, until: Callable[[config.Announcement], bool] = lambda _: False
) -> list[config.Announcement]:
    """Listen for announcements for so long, or until one is the right one. A machine without a network finds none."""
    from zeroconf import ServiceBrowser, ServiceStateChange, Zeroconf

    found: dict[str, config.Announcement] = {}
    is_right = threading.Event()

    def on_change(zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        if state_change is ServiceStateChange.Removed or len(found) == _CLUSTERS_MAX:
            return
        info = zeroconf.get_service_info(service_type, name, timeout=1_000)
        announcement = None if info is None else config.read_announcement(_texts(info.decoded_properties))
        if announcement is not None:
            found[name] = announcement
            if until(announcement):
                is_right.set()

    addresses = own_addresses()
    if not addresses:
        return []
    try:
        with Zeroconf(**_interfaces(addresses)) as zeroconf:
            ServiceBrowser(zeroconf, _SERVICE, handlers=[on_change])
            is_right.wait(timeout_s)
    except OSError:
        return []
    return sorted(found.values(), key=lambda one: one.node)


async def announce(node: str, settings: config.MachineSettings, tell: Callable[[str], None]) -> None:
    """Announce the coordinator on this node's machine until cancelled, and again when its addresses change.

    `tell` gets a line if that is not possible.
    """
    while (secret := config.find_secret(os.environ)) is not None:
        addresses = await asyncio.to_thread(own_addresses, settings.host)
        if addresses:
            await _announce_at(node, addresses, secret.decode(), settings, tell)
        await asyncio.sleep(_ADDRESS_CHECK_S)


async def _announce_at(
    node: str, addresses: list[str], secret: str, settings: config.MachineSettings, tell: Callable[[str], None]
) -> None:
    """Announce the coordinator while the machine has these addresses, and the cluster this secret."""
    from zeroconf import Error, ServiceInfo
    from zeroconf.asyncio import AsyncZeroconf

    records = config.write_announcement(secret, node, [config.join_address(one, settings.port) for one in addresses])
    # The name is unique, because machines of several networks may have the same hostname.
    info = ServiceInfo(
        _SERVICE,
        f"{records['nonce']}.{_SERVICE}",
        port=settings.port,
        properties=records,
        server=f"{records['nonce']}.local.",
        parsed_addresses=addresses,
    )
    try:
        async with AsyncZeroconf(**_interfaces(addresses)) as zeroconf:
            await (await zeroconf.async_register_service(info))
            while True:
                await asyncio.sleep(_ADDRESS_CHECK_S)
                if await asyncio.to_thread(own_addresses, settings.host) != addresses:
                    return
                if await asyncio.to_thread(config.find_secret, os.environ) != secret.encode():
                    return
    except (OSError, Error) as error:
        tell(f"weft up: this machine cannot be discovered on the local network: {error}")


def _interfaces(addresses: list[str]) -> dict[str, Any]:
    """Where to listen and answer: not on interfaces of this machine's own containers."""
    from zeroconf import IPVersion

    of_ipv4 = [address for address in addresses if ":" not in address]
    if of_ipv4:
        return {"interfaces": of_ipv4, "ip_version": IPVersion.V4Only}
    return {"interfaces": addresses, "ip_version": IPVersion.V6Only}


def _texts(properties: dict[str, str | None]) -> dict[str, str]:
    return {name: text for name, text in properties.items() if text is not None}


def _names(found: list[config.Announcement]) -> str:
    return ", ".join(f"{one.node} at {one.urls[0].removeprefix('http://')}" for one in found)


def answers(url: str, timeout_s: float, secret: str | None = None) -> bool:
    """Whether a coordinator answers there now."""
    with connect_to(url, secret=secret, timeout=timeout_s) as cluster, suppress(WeftError):
        cluster.health()
        return True
    return False
