"""Advice for a user who has no cluster of their own, on a machine where another user or a service runs Weft."""

import os
import pwd
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from weft.config.credentials import find_secret
from weft.model.errors import Misconfigured


def advice_for_second_user(env: Mapping[str, str], processes: Path = Path("/proc")) -> str | None:
    """How to use the Weft that another user runs here; None if there is none, or this user has a secret."""
    with suppress(Misconfigured):
        if find_secret(env) is not None:
            return None
    if (owner := _owner(processes)) is None:
        return None
    return (
        f"Weft runs on this machine as user {owner}, and you do not have its secret. `weft join`, run by {owner}, "
        "prints SECRET@HOST: set WEFT_SECRET=SECRET and WEFT_COORDINATOR=HOST:PORT (8080 by default)"
    )


def _owner(processes: Path) -> str | None:
    """Another user for whom `weft up` runs a node on this machine."""
    for process in processes.glob("[0-9]*"):
        with suppress(OSError):
            user = process.stat().st_uid
            if user != os.geteuid() and b"\0weft.agent\0--remembered\0" in (process / "cmdline").read_bytes():
                with suppress(KeyError):
                    return pwd.getpwuid(user).pw_name
                return str(user)
    return None
