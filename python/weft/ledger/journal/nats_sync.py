"""Refuses NATS servers that acknowledge a write before it is on disk, as they do by default for two minutes.

Only a server's monitoring address shows that setting.
"""

import asyncio
import json

import httpx

from weft.model.constants import CONNECT_MS_MAX
from weft.model.errors import JournalFailed, Misconfigured
from weft.model.journal_address import JournalLocation
from weft.model.url_redaction import redact
from weft.runtime.http_transport import send_bounded

_SETTINGS_BYTES_MAX = 16 << 20
_NOT_SETTINGS = (ValueError, KeyError, TypeError, AttributeError, RecursionError)


async def check_sync(location: JournalLocation) -> None:
    """Check the servers that are up. Raises `Misconfigured`, or `JournalFailed` if none is."""
    location.require_monitors()
    if not location.monitors:
        return
    async with httpx.AsyncClient(trust_env=False, timeout=CONNECT_MS_MAX / 1_000) as http:
        checks = (_check_server(http, monitor, location) for monitor in location.monitors)
        errors = [error for error in await asyncio.gather(*checks, return_exceptions=True) if error is not None]
    for error in errors:
        if not isinstance(error, JournalFailed) or len(errors) == len(location.monitors):
            raise error


async def _check_server(http: httpx.AsyncClient, monitor: str, location: JournalLocation) -> None:
    try:
        call = {"method": "GET", "url": f"{monitor}/varz", "headers": {}}
        shown = json.loads((await send_bounded(http, call, CONNECT_MS_MAX / 1_000, _SETTINGS_BYTES_MAX)).body)
        always = shown["jetstream"]["config"].get("sync_always", False)
    except (httpx.HTTPError, httpx.InvalidURL, *_NOT_SETTINGS) as error:
        reason = str(error) or type(error).__name__
        raise JournalFailed(
            redact(f"cannot read JetStream's settings at {monitor}/varz: {reason}"), path=location.shown
        ) from error
    if always is not True:
        raise Misconfigured(
            f"the NATS server at {redact(monitor)} acknowledges writes before fsync, so a power cut loses acknowledged "
            "writes; set `sync_interval: always` in its jetstream block",
            variable="WEFT_JOURNAL",
        )
