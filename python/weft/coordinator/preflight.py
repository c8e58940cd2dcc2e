"""What must be there before a coordinator can start: its journal's client library, and that journal's server.

`python -m weft.coordinator.preflight` checks the library for `weft up --restart`, before any process is stopped.
"""

import asyncio
import os
import sys
from importlib import import_module
from typing import Final

from weft.config import text_of
from weft.journal import open_shared_journal
from weft.model.errors import JournalFailed, WeftError
from weft.model.journal_address import JournalPlace, parse_journal
from weft.telemetry import Log

_PAUSE_S: Final = 1.0
_REFUSED_STATES: Final = ("28", "3D")
"""PostgreSQL's classes of errors for a wrong login and an unknown database. Waiting fixes neither."""


async def await_journal(place: JournalPlace, wait_s: int, log: Log) -> None:
    """Return when the server accepts a connection, or at the deadline. The real start then reports any error."""
    now_s = asyncio.get_running_loop().time
    ends_s, reason = now_s() + wait_s, ""
    while now_s() < ends_s:
        try:
            return await (await open_shared_journal(place)).close()
        except JournalFailed as error:
            if type(error) is not JournalFailed or _is_refusal(error):
                raise
            if error.message != reason:
                log.warning("waiting for the journal", reason=(reason := error.message))
        await asyncio.sleep(_PAUSE_S)
    return None


def _is_refusal(error: JournalFailed) -> bool:
    state = str(getattr(error.__cause__, "sqlstate", ""))
    return state.startswith(_REFUSED_STATES) or "authorization violation" in error.message.lower()


def main() -> int:
    """Print why this Python cannot run a coordinator with these variables; returns the exit status."""
    try:
        place = parse_journal(text_of(os.environ, "WEFT_JOURNAL") or "sqlite", "WEFT_JOURNAL")
        import_module("weft.coordinator.__main__")
        if place.is_shared:
            import_module(f"weft.journal.{place.kind}")
    except ImportError as error:
        sys.stdout.write(f"it lacks the module {error.name}; install Weft with the same extras as before\n")
    except WeftError as error:
        sys.stdout.write(f"{error}\n")
    else:
        return 0
    return 1


if __name__ == "__main__":
    sys.exit(main())
