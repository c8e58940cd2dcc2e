"""A pager's membership in a shared range: the choice of a mode, and its record at the coordinator.

The native pager runs the protocol. It needs the coordinator only to join, and to learn of nodes that were removed.
"""

import contextlib
import itertools
import os
import re
import warnings
from typing import Final, Literal, Self, get_args

from msgspec import Struct, structs

from weft.api.heartbeat import HotPage
from weft.api.ranges import JoinRangeBody, RangeInfo
from weft.client.cluster import Cluster
from weft.config.reading import text_of
from weft.dataplane.pager import SharedRange
from weft.model.errors import BadArgument, NotSupported, RouteNotFound, WeftError

Sharing = Literal["first-touch", "coherent", "off"]
Listing = tuple[int, list[tuple[int, int, int, str, int, bool]]]

_MEMBERS_MAX: Final = 64
# Deadline of the last request, which `stop` waits for. If it fails, the other members report this one.
_LEAVE_S: Final = 1.0
# For each running member: its process, name, size, number of nodes and node.
_Key = tuple[int, str, int, int, int]
_joined: set[_Key] = set()


class SharingChoice(Struct, frozen=True):
    """How a pager shares its pages, and with which range. The default mode gives way where it would stop a program."""

    mode: Sharing
    name: str
    is_explicit: bool

    @classmethod
    def read(cls, sharing: Sharing | None, name: str | None, total_nodes: int) -> Self:
        """Take the arguments, or else the environment variables."""
        given = text_of(os.environ, "WEFT_PAGER_SHARING").lower() or None if sharing is None else sharing
        name = text_of(os.environ, "WEFT_PAGER_RANGE") or "default" if name is None else name
        default = "first-touch" if total_nodes > 1 else "off"
        mode = next((mode for mode in get_args(Sharing) if mode == (default if given is None else given)), None)
        if mode is None:
            raise BadArgument(f"sharing (WEFT_PAGER_SHARING) must be first-touch, coherent or off, not {given!r}")
        if not re.fullmatch("[A-Za-z0-9_.-]{1,64}", name):
            raise BadArgument(
                f"name (WEFT_PAGER_RANGE) must be 1 to 64 letters, digits, dots, dashes or underscores, not {name!r}"
            )
        choice = cls(mode, name, is_explicit=given is not None)
        if mode != "off" and total_nodes > _MEMBERS_MAX:
            choice.give_way(f"at most {_MEMBERS_MAX} nodes can share pages, not {total_nodes}")
            return cls("off", name, is_explicit=False)
        return choice

    def give_way(self, reason: str) -> None:
        """Pages cannot be shared for this reason. Raise NotSupported if the user has asked for it, or else warn."""
        if self.is_explicit:
            raise NotSupported(f'{reason}; or pass sharing="off"')
        warnings.warn(f"{reason}; a page that another node has written reads as zeros until set_owner", stacklevel=4)


class RangeMember:
    """A pager that has joined its range. The native pager calls `list` and `remove`."""

    def __init__(self, cluster: Cluster, shared: SharedRange, range_id: str, serial: int, key: _Key) -> None:
        self._key = key
        self._cluster = cluster
        self._shared = shared
        self._range_id = range_id
        self._serial = serial

    @classmethod
    def join(cls, cluster: Cluster, shared: SharedRange, choice: SharingChoice, body: JoinRangeBody) -> Self | None:
        """Register and join. Returns None if the coordinator's version has no ranges, and the pager stays alone."""
        body = _with_free_name(body)
        try:
            info = cluster.ask(cluster.coordinator.join_range(body))
        except RouteNotFound:
            choice.give_way("the coordinator is too old for shared pages, and needs an upgrade")
            shared.join_alone()
            return None
        serial = next(member.serial for member in info.members if member.incarnation == body.incarnation)
        member = cls(cluster, shared, info.range_id, serial, _key_of(body))
        _joined.add(member._key)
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
        """Hand this pager's pages over, and remove its record."""
        self._shared.leave()
        _joined.discard(self._key)
        with contextlib.suppress(WeftError):
            self._cluster.ask(self._cluster.coordinator.leave_range(self._range_id, self._serial, _LEAVE_S))


def _key_of(body: JoinRangeBody) -> _Key:
    return os.getpid(), body.name, body.size_bytes, body.total_nodes, body.node_id


def _with_free_name(body: JoinRangeBody) -> JoinRangeBody:
    """A program may page several buffers of one size. The second would otherwise replace the first as a member."""
    names = itertools.chain([body.name], (f"{body.name}.{number}" for number in itertools.count(2)))
    free = next(one for one in (structs.replace(body, name=name) for name in names) if _key_of(one) not in _joined)
    if free.name != body.name:
        warnings.warn(
            f"this process has another pager of that size as node {body.node_id}, so this one joins the range "
            f"{free.name}; stop the other first, or give each a name",
            stacklevel=6,
        )
    return free


def _listing(info: RangeInfo) -> Listing:
    return info.newest, [
        (member.serial, member.node_id, int(member.incarnation, 16), member.host, member.port, member.is_offline)
        for member in info.members
    ]
