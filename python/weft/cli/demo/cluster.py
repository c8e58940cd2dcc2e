"""Starts the demo's coordinator and nodes, and waits until each is ready."""

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from types import MappingProxyType

from msgspec import Struct

from weft.api.receipts import CommitteeInfo
from weft.cli.demo.crew import Child, Crew
from weft.client import Client
from weft.model.errors import CommitteeNotFound
from weft.runtime.command_failed import CommandFailed

# How long a process may take to be ready: starting Python, opening a journal, binding a port.
_START_S = 15.0
_COMMITTEE_S = 20.0


class DemoNode(Struct, frozen=True, kw_only=True):
    """A node's process, the line it printed when it was ready, and its port."""

    name: str
    child: Child
    line: str
    port: int


def start_coordinator(crew: Crew, settings: Mapping[str, str] = MappingProxyType({}), host: str = "127.0.0.1") -> str:
    """Start a coordinator on a free port and return its URL."""
    child = crew.start(
        "coordinator",
        *("-m", "weft.coordinator", "--host", host, "--port", "0", "--data-dir", str(crew.folder)),
        environment=settings,
    )
    line = child.line_with("listening on http://", _START_S)
    match = re.search(r"http://\S+:\d+", line)
    if match is None:
        raise CommandFailed(f"the coordinator did not print its address: {line}")
    return match[0]


def start_node(
    crew: Crew,
    name: str,
    url: str,
    lend_bytes: int,
    *,
    port: int | None = None,
    host: str | None = None,
    drain_ms: int = 0,
    environment: Mapping[str, str] = MappingProxyType({}),
) -> DemoNode:
    """Start a node and wait until it lends memory. Unless `drain_ms` is set, it ends without moving its extents."""
    address = (*crew.ports.flags(port), *(("--host", host) if host else ()))
    # Uses a temporary store, not the one that a node of this name may have on this machine.
    own = ("--objects", str(crew.folder / "objects" / name))
    flags = ("--name", name, "--lend", str(lend_bytes), "--coordinator", url, "--drain-ms", str(drain_ms))
    child = crew.start(name, "-m", "weft.agent", *flags, *own, *address, environment=environment)
    line = child.line_with(f"weft node {name} lending", _START_S)
    return DemoNode(name=name, child=child, line=line, port=int(line.rpartition(":")[2]))


def wait_for_committee(client: Client) -> CommitteeInfo | None:
    """The committee that coordinators form after their start; None if they form none in time."""
    ends_s = time.monotonic() + _COMMITTEE_S
    while time.monotonic() < ends_s:
        with suppress(CommitteeNotFound):
            return client.show_committee()
        time.sleep(0.05)
    return None
