"""A quota: the most lent memory that the regions of one user may hold."""

import re
from typing import Final, NamedTuple

from weft.model.actor import USER_PATTERN
from weft.model.errors import InvalidField

EVERY_USER: Final = "*"
"""Stands for the user of the default quota. No user has this name."""
QUOTA_USER_PATTERN: Final = rf"(\*|{USER_PATTERN})"
QUOTAS_MAX: Final = 10_000
"""Quotas of a cluster. One answer lists them all."""


class MemoryUse(NamedTuple):
    """The memory of some regions: all replicas of those with a fixed number, and one of those with the default."""

    fixed_bytes: int = 0
    default_bytes: int = 0

    def plus(self, other: "MemoryUse", times: int = 1) -> "MemoryUse":
        """The sum; with `times` -1, the difference."""
        return MemoryUse(self.fixed_bytes + times * other.fixed_bytes, self.default_bytes + times * other.default_bytes)

    def total_bytes(self, default_replicas: int) -> int:
        """The memory of all replicas."""
        return self.fixed_bytes + default_replicas * self.default_bytes


def parse_quota_user(text: str) -> str:
    """A user's name, or `EVERY_USER`. Raises `InvalidField` for a name that no request can have."""
    if not re.fullmatch(QUOTA_USER_PATTERN, text):
        raise InvalidField(
            f"{text[:80]!r} is not a user's name, which has 1 to 64 letters, digits and `_.@$+\\-`; write `_` for any "
            "other character of a login, as `weft quota list` does",
            field="user",
        )
    return text
