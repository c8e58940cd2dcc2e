"""Waits for a journal's server that starts later than the coordinator."""

import asyncio
from typing import Final

from weft.ledger.journal import open_shared_journal
from weft.model.errors import JournalFailed
from weft.model.journal_address import JournalLocation
from weft.runtime.telemetry import Log

_PAUSE_S: Final = 1.0
_REFUSED_STATES: Final = ("28", "3D")
"""PostgreSQL's classes of errors for a wrong login and an unknown database. Waiting fixes neither."""


async def await_journal(location: JournalLocation, wait_s: int, log: Log) -> None:
    """Return when the server accepts a connection, or at the deadline. The real start then reports any error."""
    now_s = asyncio.get_running_loop().time
    ends_s, reason = now_s() + wait_s, ""
    while now_s() < ends_s:
        try:
            return await (await open_shared_journal(location)).close()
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
