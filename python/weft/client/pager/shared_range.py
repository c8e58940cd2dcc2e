"""A pager's membership in a shared range: the choice of a mode, and its record at the coordinator.

The native pager runs the protocol. It needs the coordinator only to join, and to learn of nodes that were removed.
"""

import contextlib
import os
import re
from typing import Final, Literal, Self, get_args

from msgspec import Struct

from weft.api.heartbeat import HotPage
from weft.api.ranges import JoinRangeBody, RangeInfo
from weft.client.cluster import Cluster
from weft.config.reading import text_of
from weft.dataplane.pager import SharedRange
from weft.model.errors import BadArgument, NotSupported, WeftError
from weft.model.range import MEMBERS_MAX, RangeKey

Sharing = Literal["first-touch", "coherent", "off"]
Listing = tuple[int, list[tuple[int, int, int, str, int, bool]]]

# Deadline of the last request, which `stop` waits for. If it fails, the other members report this one.
_LEAVE_S: Final = 1.0
_WITHOUT_SHARING: Final = 'pass sharing="off" (WEFT_PAGER_SHARING) and call set_owner'


class SharingChoice(Struct, frozen=True):
    """How a pager shares its pages, and with which range."""

    mode: Sharing
    name: str

    @classmethod
    def read(cls, sharing: Sharing | None, name: str | None, total_nodes: int) -> Self:
        """Take the arguments, or else the environment variables."""
        given = text_of(os.environ, "WEFT_PAGER_SHARING").lower() or None if sharing is None else sharing
        name = text_of(os.environ, "WEFT_PAGER_RANGE") or "default" if name is None else name
        # A single node is coherent without a protocol.
        default = "coherent" if total_nodes > 1 else "off"
        mode = next((mode for mode in get_args(Sharing) if mode == (default if given is None else given)), None)
        if mode is None:
            raise BadArgument(f"sharing (WEFT_PAGER_SHARING) must be first-touch, coherent or off, not {given!r}")
        if not re.fullmatch("[A-Za-z0-9_.-]{1,64}", name):
            raise BadArgument(
                f"name (WEFT_PAGER_RANGE) must be 1 to 64 letters, digits, dots, dashes or underscores, not {name!r}"
            )
        if mode != "off" and total_nodes > MEMBERS_MAX:
            raise NotSupported(
                f"at most {MEMBERS_MAX} nodes can share pages, not {total_nodes}; use fewer, or {_WITHOUT_SHARING}"
            )
        return cls(mode, name)


def check_vacant(cluster: Cluster, shared: SharedRange, body: JoinRangeBody) -> None:
    """Check that no running pager has the place that `body` asks for."""
    key = RangeKey(name=body.name, size_bytes=body.size_bytes, total_nodes=body.total_nodes)
    info = cluster.ask(cluster.coordinator.get_range(key.range_id))
    shared.check_vacant(_listing(info))


class RangeMember:
    """A pager that has joined its range. The native pager calls `list` and `remove`."""

    def __init__(self, cluster: Cluster, shared: SharedRange, range_id: str, serial: int) -> None:
        self._cluster = cluster
        self._shared = shared
        self._range_id = range_id
        self._serial = serial

    @classmethod
    def join(cls, cluster: Cluster, shared: SharedRange, body: JoinRangeBody) -> Self:
        """Register and join."""
        info = cluster.ask(cluster.coordinator.join_range(body))
        serial = next(member.serial for member in info.members if member.incarnation == body.incarnation)
        member = cls(cluster, shared, info.range_id, serial)
        try:
            shared.join(serial, _listing(info), member)
        except BaseException:
            member.leave()
            raise
        return member

    def list(self) -> Listing:
        """The current members."""
        return _listing(self._cluster.ask(self._cluster.coordinator.get_range(self._range_id)))

    def remove(self, serial: int) -> Listing:
        """Remove a member that is gone, and return the others."""
        return _listing(self._cluster.ask(self._cluster.coordinator.leave_range(self._range_id, serial)))

    def refresh(self) -> None:
        """Learn which members an operator has removed, and report those that have died."""
        self._shared.refresh(self)

    def hot_pages(self) -> tuple[HotPage, ...]:
        """The hottest pages, for a heartbeat."""
        return tuple(
            HotPage(range_id=self._range_id, page=page, remote_faults=faults, owner_changes=changes, owner=owner)
            for page, faults, changes, owner in self._shared.hottest()
        )

    def leave(self) -> None:
        """Hand this pager's pages over, and remove its record. Raises TimedOut if no member takes them."""
        try:
            self._shared.leave(self)
        finally:
            with contextlib.suppress(WeftError):
                self._cluster.ask(self._cluster.coordinator.leave_range(self._range_id, self._serial, _LEAVE_S))


def _listing(info: RangeInfo) -> Listing:
    return info.newest, [
        (member.serial, member.node_id, int(member.incarnation, 16), member.host, member.port, member.is_offline)
        for member in info.members
    ]
