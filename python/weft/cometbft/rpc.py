"""Calls an engine's JSON-RPC methods on its Unix socket."""

import asyncio
from typing import Any, Final

import msgspec

_CALL_S: Final = 3.0


async def call(path: str, method: str, **parameters: object) -> dict[str, Any] | None:
    """The result; None if the engine is not running, does not respond in time, or returns an error."""
    body = msgspec.json.encode({"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters})
    try:
        async with asyncio.timeout(_CALL_S):
            reader, writer = await asyncio.open_unix_connection(path)
            try:
                # With HTTP/1.0 the response is never chunked, and ends with the connection.
                writer.write(b"POST / HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
                response = await reader.read()
            finally:
                writer.close()
        result: dict[str, Any] | None = msgspec.json.decode(response.partition(b"\r\n\r\n")[2]).get("result")
    except OSError, msgspec.DecodeError:
        return None
    return result
