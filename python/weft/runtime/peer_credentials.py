"""Who is at the other end of a UNIX socket."""

import socket
import struct
from typing import Final, NamedTuple

_UCRED: Final = struct.Struct("iII")


class PeerCredentials(NamedTuple):
    """The ids, as this process sees them."""

    process: int
    user: int
    group: int


def peer_of(connection: socket.socket) -> PeerCredentials:
    """As the kernel recorded them when the peer connected or listened."""
    return PeerCredentials(*_UCRED.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)))
