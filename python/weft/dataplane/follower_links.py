"""The connections of an extent's first replica to the others, for one thread."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple

from weft._native import ArrayAccess, ArrayChannel
from weft.model.attachment import Mode, Right
from weft.model.followers import ExtentKey, Follower, Followers
from weft.model.grant import Grant, grant_key, mint
from weft.model.ids import ClusterId, Generation, RegionId, parse_incarnation
from weft.model.stripes import STRIPE_BYTES

_LINKS_MAX: Final = 32
"""Extents whose connections are kept."""
_GRANT_S: Final = 3_600
"""How long a grant lasts. It is replaced after half of that."""


class OwnNode(NamedTuple):
    """The lender that forwards, and where it reaches itself."""

    name: str
    incarnation: int
    host: str
    port: int
    cluster_id: bytes
    secret: bytes


@dataclass
class _Link:
    channel: ArrayChannel
    followers: Followers | None = None
    access: ArrayAccess | None = None
    renew_s: float = 0.0
    has_failed: bool = False
    """Bytes of the failed write may still arrive. Only the same channel can have the follower refuse them."""


class FollowerLinks:
    """The links of the extents that were forwarded last."""

    def __init__(self, own: OwnNode) -> None:
        self._own = own
        self._links: dict[ExtentKey, _Link] = {}

    @contextmanager
    def use(self, key: ExtentKey, followers: Followers) -> Iterator[tuple[ArrayChannel, ArrayAccess | None]]:
        """An extent's channel, and its access unless it has no followers."""
        link = self._links.pop(key, None) or _Link(self._spare_channel())
        self._links[key] = link
        if link.followers != followers or time.time() > link.renew_s:
            link.access = self._access(key, followers) if followers.nodes else None
            link.followers, link.renew_s = followers, time.time() + _GRANT_S / 2
        link.has_failed = True
        yield link.channel, link.access
        link.has_failed = False

    def _spare_channel(self) -> ArrayChannel:
        """A new channel, or at the limit that of the oldest link, which saves connecting again.

        One that has failed is kept until its grant has expired, and with it the bytes that are on their way.
        """
        expired_s = time.time() - _GRANT_S / 2
        spare = (key for key, link in self._links.items() if not link.has_failed or link.renew_s < expired_s)
        if len(self._links) < _LINKS_MAX or (oldest := next(spare, None)) is None:
            return ArrayChannel()
        link = self._links.pop(oldest)
        return ArrayChannel() if link.has_failed else link.channel

    def _access(self, key: ExtentKey, followers: Followers) -> ArrayAccess:
        own, (region_id, index) = self._own, key
        grant = Grant(
            cluster_id=ClusterId(own.cluster_id),
            region_id=RegionId(region_id),
            generation=Generation(followers.generation),
            mode=Mode.SHARED,
            rights=Right.READ | Right.WRITE,
            holder=own.name,
            expires_at_ms=int((time.time() + _GRANT_S) * 1000),
        )
        others = [(one.node_id, one.host, one.port, None) for one in followers.nodes if one.port]
        return ArrayAccess(
            extent=index,
            bands=[(0, followers.size_bytes // STRIPE_BYTES, [(0, own.name, own.incarnation)])],
            replicas=[_record(one) for one in followers.replicas],
            copies=[_record(one) for one in followers.copies],
            peers=[(own.name, own.host, own.port, None), *others],
            near=False,
            grant=mint(grant, grant_key(own.secret)),
            is_sealed=False,
            cluster_id=own.cluster_id,
            secret=own.secret,
            name=own.name,
            incarnation=own.incarnation,
        )


def _record(follower: Follower) -> tuple[int, str, int]:
    return 0, follower.node_id, parse_incarnation(follower.incarnation)
