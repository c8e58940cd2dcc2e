"""An endpoint: the addresses at which a node's memory is reached.

It has a TCP half and an RDMA half, and one of them is preferred. Registering a half replaces it and makes it the
preferred one. The other half stays, for the handshake and as a fallback. `version` grows with every registration, so a
peer notices an upgrade from TCP to RDMA without comparing fields.
"""

import ipaddress
import re
from enum import StrEnum
from typing import Final

import msgspec

from weft.model.errors import InvalidField
from weft.model.ids import NodeId

QUEUE_PAIR_MAX: Final = 2**24 - 1
SEQUENCE_MAX: Final = 2**24 - 1
LID_MAX: Final = 2**16 - 1
_GID_HEX = re.compile(r"(?:0[xX])?([0-9a-fA-F]{32})")


class TransportType(StrEnum):
    """The transports an endpoint can prefer, by the cluster API's names."""

    TCP = "tcp"
    RDMA = "rdma"


class TcpHalf(msgspec.Struct, frozen=True, kw_only=True, tag_field="transport", tag="tcp"):
    """Where a node listens."""

    address: str
    port: int


class RdmaHalf(msgspec.Struct, frozen=True, kw_only=True, tag_field="transport", tag="rdma"):
    """A queue pair's address: number, local id, global id and first packet sequence number."""

    queue_pair: int
    lid: int
    gid: bytes
    packet_sequence: int


EndpointHalf = TcpHalf | RdmaHalf


class Endpoint(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Both halves as last registered. The preferred half is never None."""

    node_id: NodeId
    preferred: TransportType
    tcp: TcpHalf | None
    rdma: RdmaHalf | None
    version: int


def parse_gid(text: str) -> bytes:
    """The 16 bytes of a global id, written as IPv6 text or as 32 hex digits with or without 0x.

    The cluster API writes "fe80::a00:27ff:fe00:0", and the pager API wants hex digits. Both are the same address.
    """
    if (digits := _GID_HEX.fullmatch(text)) is not None:
        return bytes.fromhex(digits[1])
    try:
        address = ipaddress.IPv6Address(text)
    except ValueError as error:
        raise InvalidField("rdma_gid: must be an IPv6 address or 32 hex digits", field="rdma_gid") from error
    if address.scope_id is not None:
        raise InvalidField("rdma_gid: must not have a zone; remove the % suffix", field="rdma_gid")
    return address.packed


def format_gid(gid: bytes) -> str:
    """A global id as IPv6 text, the form of the cluster API's examples."""
    return str(ipaddress.IPv6Address(gid))
