"""Finds the user at the other end of a TCP connection within this machine, with sock_diag(7)."""

import os
import socket
import struct
from typing import Final

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_REQUEST_FLAG: Final = 1
_ALL_STATES: Final = 0xFFFF_FFFF
_NO_COOKIE: Final = b"\xff" * 8
_LOOPBACK_INTERFACE: Final = 1
"""This also finds a socket that is bound to no interface."""
_TIMEOUT_S: Final = 1.0
_REPLY_BYTES_MAX: Final = 4_096

_HEADER: Final = struct.Struct("=IHH8x")
"""`nlmsghdr`: length, type and flags."""
_ENDS: Final = struct.Struct("!HH16s16s")
"""The start of `inet_diag_sockid`: the socket's port and its peer's, then their addresses."""
_REQUEST: Final = struct.Struct(f"=BB2xI{_ENDS.size}sI8s")
"""`inet_diag_req_v2`: family, protocol, states, ends, interface and cookie."""
_REPLY: Final = struct.Struct("=4x4s56xII")
"""`inet_diag_msg`: both ports, the owner and the inode."""

Address = tuple[str, int]


def is_own_user(client: Address, server: Address) -> bool:
    """Whether this process's user or root has the client's socket open. False if the kernel does not tell."""
    try:
        return _owner(client, server) in (0, os.geteuid())
    except OSError:
        return False


def is_own_listener(client: Address, server: Address) -> bool:
    """Whether this process's user or root serves the client's connection. False if the kernel does not tell."""
    own = (0, os.geteuid())
    try:
        # A connection has no owner until it is accepted. Its listener may have been replaced since.
        return _owner(server, (server[0], 0)) in own and _owner(server, client) in (None, *own)
    except OSError:
        return False


def _owner(client: Address, server: Address) -> int | None:
    family = socket.AF_INET6 if ":" in client[0] else socket.AF_INET
    ends = _ENDS.pack(client[1], server[1], socket.inet_pton(family, client[0]), socket.inet_pton(family, server[0]))
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, _ALL_STATES, ends, _LOOPBACK_INTERFACE, _NO_COOKIE)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.settimeout(_TIMEOUT_S)
        kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _REQUEST_FLAG) + request)
        reply = kernel.recv(_REPLY_BYTES_MAX)
    _, kind, _ = _HEADER.unpack_from(reply)
    if kind != _SOCK_DIAG_BY_FAMILY:
        return None
    ports, owner, inode = _REPLY.unpack_from(reply, _HEADER.size)
    # A socket that was closed has no inode, and is shown as root's. Without any, the kernel answers with a listener.
    return int(owner) if inode != 0 and ends.startswith(ports) else None
