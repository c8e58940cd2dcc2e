"""The followers of an array's extent: the nodes to which its first replica forwards every write."""

from typing import Literal

import msgspec

ExtentKey = tuple[str, int]
"""A region's id, and an extent's index."""


class Follower(msgspec.Struct, frozen=True, kw_only=True):
    """A node and its data address. The port is 0 if it has none."""

    node_id: str
    incarnation: str
    host: str = ""
    port: int = 0


class Followers(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The other replicas of an extent, and the copies that are being filled, in the layout of `generation`.

    `use` tells whether any process may write the array, none, or the one that has mapped it. `has_content` is false
    while the array is being created.
    """

    generation: int
    size_bytes: int
    replicas: tuple[Follower, ...] = ()
    copies: tuple[Follower, ...] = ()
    use: Literal["indexed", "sealed", "mapped"] = "indexed"
    has_content: bool = True

    @property
    def nodes(self) -> tuple[Follower, ...]:
        """The replicas, then the copies."""
        return (*self.replicas, *self.copies)
