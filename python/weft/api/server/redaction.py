"""Removes the credentials of URLs from the responses to a read-only token, whichever route returns them."""

import re
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

import msgspec

from weft.model.array_attributes import decode_attribute
from weft.model.url_redaction import redact

_SUSPECT: Final = re.compile(rb'://(?:(?!://)[^"\\@?]|\\.){0,4096}+[@?]')
"""An attempt ends where the next begins, so that no byte is scanned many times."""
_STRING: Final = re.compile(rb'"(?:[^"\\]|\\.)*+"')


def redact_json(body: bytes) -> bytes:
    """Redact each string of a JSON text, or of whole server-sent events."""
    return _STRING.sub(_redact_string, body) if _SUSPECT.search(body) else body


async def redact_parts(parts: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Redact a stream whose parts are whole JSON texts or events."""
    async with aclosing(parts):
        async for part in parts:
            yield redact_json(part)


def _redact_string(found: re.Match[bytes]) -> bytes:
    return msgspec.json.encode(_redact_text(msgspec.json.decode(found[0]))) if b"://" in found[0] else found[0]


def _redact_text(text: str) -> str:
    """The value of an array's attribute is itself JSON, which has to stay valid."""
    try:
        decode_attribute(text)
        return redact_json(text.encode()).decode()
    except ValueError:
        return redact(text)
