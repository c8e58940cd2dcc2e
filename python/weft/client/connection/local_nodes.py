"""Finds the nodes of this machine, which programs here reach over loopback whatever address the nodes announce.

An announced address may belong to a router that does not lead its own network back to it, or to a network that is down.
A node that listens on loopback too binds an abstract UNIX socket whose name has its port and id. These names exist for
one network namespace, as loopback does. What if another program binds such a name? Then programs connect to that port
here, but the program that answers has to prove that it knows the cluster's secret.
"""

import hashlib
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec import structs

from weft.config import is_own_address
from weft.dataplane.transport_selection import RegisteredEndpoint

_PREFIX: Final = "\0weft-node-"


def mark_local_node(node_id: str, port: int) -> socket.socket:
    """Tell programs of this machine that a node listens on loopback, until the socket is closed. Raises OSError."""
    marker = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        marker.bind(_name(node_id, port))
    except OSError:
        marker.close()
        raise
    return marker


def prefer_loopback(records: Mapping[str, RegisteredEndpoint]) -> dict[str, RegisteredEndpoint]:
    """The records, with loopback for nodes of this machine that announce an address that it does not have."""
    marked: set[str] = set()
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        marked = {node_id for node_id, one in records.items() if not probe.connect_ex(_name(node_id, one.port))}
    return {
        node_id: structs.replace(one, host="127.0.0.1") if node_id in marked and not is_own_address(one.host) else one
        for node_id, one in records.items()
    }


def _name(node_id: str, port: int) -> str:
    """A node's id may be longer than the name of a socket."""
    return f"{_PREFIX}{port}-{hashlib.sha256(node_id.encode()).hexdigest()[:32]}"
