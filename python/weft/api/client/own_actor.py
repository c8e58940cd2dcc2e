"""The user and host that this process reports with its requests."""

import os
import pwd
import socket
from functools import cache

from weft.model.actor import format_actor, user_of


def own_actor() -> str:
    """`USER@HOST`. Under `sudo`, that is the user who typed it."""
    return format_actor(_user_name(os.getuid()), socket.gethostname())


def own_user() -> str:
    """The user whose quota this process's requests count for."""
    return user_of(own_actor())


@cache
def _user_name(uid: int) -> str:
    if uid == 0 and (name := os.environ.get("SUDO_USER")):
        return name
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:  # Containers often run with an id that has no name.
        return os.environ.get("USER") or str(uid)
