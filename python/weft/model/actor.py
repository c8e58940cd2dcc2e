"""Who sent a request, as `USER@HOST`. Clients report it themselves: it serves accounting, not access control."""

import re
from typing import Final

ACTOR_HEADER: Final = "weft-actor"
_PART_LENGTH_MAX: Final = 64
_SAFE: Final = r"A-Za-z0-9_.@$+\\-"
"""Logins of a directory service look like `ada@lab.org` or `LAB\\ada`. Anything else could be markup in a terminal."""
_UNSAFE: Final = re.compile(f"[^{_SAFE}]")
USER_PATTERN: Final = f"[{_SAFE}]{{1,{_PART_LENGTH_MAX}}}"


def format_actor(user: str, host: str) -> str:
    """The header's value."""
    return "@".join(_UNSAFE.sub("_", part[:_PART_LENGTH_MAX]) or "_" for part in (user, host))


def parse_actor(header: bytes | None) -> str | None:
    """The actor in a form that is safe to store and to print; None if the header names none."""
    user, _, host = (header or b"").decode("latin-1").rpartition("@")
    return format_actor(user, host) if user else None


def user_of(actor: str | None) -> str:
    """The user of an actor; empty for a request that named none."""
    return (actor or "").rpartition("@")[0]
