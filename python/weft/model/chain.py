"""A chain: coordinators that agree on the log by Byzantine fault tolerant consensus, as its chain file describes it."""

from functools import cached_property
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.model.access import Hex, KeyText
from weft.model.constants import COORDINATORS_MAX
from weft.model.digest_encoding import canonical_bytes, sha3_hex
from weft.model.ids import Position

RULES: Final = 2
"""The version of the rules by which members decide blocks. Members with different rules would reject each other's.
`tests/house/test_chain_rules.py` fails if a decision differs from the last release's, and this number does not."""
MEMBERS_MIN: Final = 4
"""`3f + 1` members tolerate `f` faulty ones."""
ENGINE_PORT: Final = 26_656
"""CometBFT's own default."""
_NATURAL: Final = Meta(ge=0, le=2**63 - 1)


class ChainMember(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A coordinator of a chain: its machine's key, its URL, and the port of its CometBFT on the same host.

    `sealed_secret` is the cluster's secret at the founding, encrypted for `key`.
    """

    key: KeyText
    address: Annotated[str, Meta(max_length=512)]
    engine_port: Annotated[int, Meta(ge=1, le=65_535)] = ENGINE_PORT
    sealed_secret: Hex = ""


class Chain(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, dict=True):
    """The members, and the `snapshot` of the state at `position` with which the chain begins."""

    rules: Annotated[int, _NATURAL] = RULES
    founded_ms: Annotated[int, _NATURAL]
    is_encrypted: bool
    members: Annotated[tuple[ChainMember, ...], Meta(min_length=MEMBERS_MIN, max_length=COORDINATORS_MAX)]
    position: Annotated[Position, _NATURAL]
    snapshot: bytes

    @cached_property
    def chain_id(self) -> str:
        """A digest of everything else, so that members with different files never connect."""
        return f"weft-{sha3_hex(canonical_bytes(self))[:32]}"

    @property
    def faults_max(self) -> int:
        """How many members may fail or lie. The others are more than two thirds."""
        return (len(self.members) - 1) // 3

    @property
    def quorum(self) -> int:
        """How many members a write needs."""
        return len(self.members) - self.faults_max

    def index_of(self, key: str) -> int | None:
        """The number of the member with this machine key."""
        return next((index for index, member in enumerate(self.members) if member.key == key), None)
