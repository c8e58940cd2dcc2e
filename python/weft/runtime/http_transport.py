"""What all of Weft's HTTP clients share: bounded reading, and the meaning of httpx's errors."""

import errno
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

from weft.model.errors import Disconnected, Failed, TimedOut, Unreachable
from weft.runtime.https import causes_of, tls_failure
from weft.runtime.httpx_import import httpx
from weft.runtime.interfaces import Answer

_RESOURCE_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EADDRNOTAVAIL})
"""This machine lacks resources for a connection, so no byte of the request was sent."""

UNCOMPRESSED: Final = MappingProxyType({"accept-encoding": "identity"})
"""The header of every request; see `refuse_compressed`."""


class _RefusedResponse(httpx.ReadError):
    """A response that is not read to its end. The message says what it has."""


def headers_of(response: httpx.Response) -> Mapping[str, str]:
    """The headers, by their names in lower case."""
    return MappingProxyType(dict(response.headers.items()))


def refuse_compressed(response: httpx.Response) -> None:
    """Raise an error of httpx if the body is compressed. Call it before reading: httpx decompresses to any size."""
    if response.headers.get("content-encoding", "identity").lower() not in ("identity", ""):
        raise _RefusedResponse("a compressed body, which was not requested; turn off compression in its proxy")


async def send_bounded(client: httpx.AsyncClient, call: dict[str, Any], timeout_s: float, bytes_max: int) -> Answer:
    """Send a request with httpx's arguments `call`, and limit the duration and the size of the whole response.

    httpx's own timeout applies to each read.
    """
    # Most programs have no event loop, and start sooner without asyncio.
    import asyncio

    body, headers = bytearray(), call["headers"] | UNCOMPRESSED
    try:
        async with asyncio.timeout(timeout_s), client.stream(**call | {"headers": headers}) as response:
            refuse_compressed(response)
            async for part in response.aiter_bytes():
                body += part
                if len(body) > bytes_max:
                    raise _RefusedResponse(f"more than {bytes_max} bytes")
    except TimeoutError as error:
        raise httpx.ReadTimeout("the response did not end in time") from error
    return Answer(response.status_code, headers_of(response), bytes(body))


def transport_failure(
    error: Exception,
    *,
    server: str,
    url: str,
    request: str,
    timeout_s: float,
    if_silent: str = "",
    if_slow: str = "",
) -> Failed:
    """The exception for an error of httpx or below it. Its class says whether the request may have arrived.

    `server` and `request` name them in the message, as "the coordinator" and "GET /health". `if_silent` ends the
    message if nothing accepts the connection, and `if_slow` if the response is late.
    """
    peer = f"{server} at {url}"
    for cause in causes_of(error):
        if isinstance(cause, OSError) and cause.errno in _RESOURCE_ERRNOS:
            return Unreachable(
                f"this process cannot open a connection to {peer}: {cause.strerror}; raise its limits (ulimit -n), "
                "or close files and connections",
                url=url,
            )
    if (refused := tls_failure(error, url)) is not None:
        return Unreachable(refused, url=url)
    match error:
        case httpx.ConnectError() | httpx.ConnectTimeout() | httpx.PoolTimeout() | httpx.InvalidURL():
            return Unreachable(f"cannot reach {peer}{if_silent}", url=url, is_silent=True)
        case httpx.TimeoutException() | TimeoutError():
            return TimedOut(f"{peer} did not respond to {request} within {round(timeout_s, 1):g} s{if_slow}", url=url)
        case _RefusedResponse():
            return Disconnected(f"{peer} responded to {request} with {error}", url=url)
        case httpx.HTTPError():
            return Disconnected(f"the connection to {peer} closed during {request}", url=url)
        case _:
            return Disconnected(f"the connection to {peer} closed during {request}: {error!r}", url=url)
