"""The HTTP client for availability layers, based on httpx.

Every server has its own connection pool. What if a server hangs? Requests to it wait for their timeout, each on a
connection. With one pool for all servers, the working layers would get no connection.

httpx is imported at first use, and the authorities are loaded for the first HTTPS server. Each takes a tenth of a
second or more, which most coordinators can spare.
"""

import asyncio
import ssl
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from weft.model.constants import CONNECT_MS_MAX
from weft.model.errors import WeftError
from weft.model.url_redaction import redact
from weft.runtime.http_pool import HttpPool
from weft.runtime.interfaces import Answer

LAYER_CONNECTIONS_MAX: Final = 64
"""Connections to one server: enough for a write to each of several dozen validators, and reads besides."""


if TYPE_CHECKING:
    import httpx


class HttpxHttp:
    """An HTTP client with a connection pool per server. All layers of a process share one."""

    def __init__(
        self, *, transport: "httpx.AsyncBaseTransport | None" = None, context: ssl.SSLContext | None = None
    ) -> None:
        """`context` says which authorities are trusted; None trusts the common ones."""
        self._transport = transport
        self._pools: dict[str, HttpPool] = {}
        """By scheme, host and port. There are as many as configured servers."""
        self._context = context
        self._closed = False

    async def send(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str],
        body: bytes,
        timeout_ms: int,
        answer_bytes_max: int,
    ) -> Answer:
        """Send a request and read the whole answer. The timeout covers all of it, however slowly it arrives."""
        from weft.runtime.http_transport import send_bounded, transport_failure
        from weft.runtime.httpx_import import httpx

        timeout_s = timeout_ms / 1_000
        timeout = httpx.Timeout(timeout_s, connect=min(timeout_s, CONNECT_MS_MAX / 1_000))
        call = {"method": method, "url": url, "headers": dict(headers), "content": body, "timeout": timeout}
        try:
            async with asyncio.timeout(timeout_s), self._pool_of(url).lease(timeout_s) as client:
                return await send_bounded(client, call, timeout_s, answer_bytes_max)
        except WeftError:
            raise
        # httpx passes on errors of the libraries below it, such as anyio's AttributeError for an early reset.
        except Exception as error:
            failure = transport_failure(error, server="a server", url=redact(url), request=method, timeout_s=timeout_s)
            raise failure from error

    async def close(self) -> None:
        """Close all connection pools."""
        self._closed = True
        for pool in self._pools.values():
            await pool.close()

    def _pool_of(self, url: str) -> HttpPool:
        from weft.runtime.https import common_authorities
        from weft.runtime.httpx_import import httpx

        parts = urlsplit(url)
        server = f"{parts.scheme}://{parts.netloc}"
        pool = self._pools.get(server)
        if pool is None:
            if self._closed:
                raise httpx.ConnectError("the pools are closed")
            if parts.scheme == "https":
                self._context = self._context or common_authorities()
            # Without a context, httpx would load its authorities for each connection. This one trusts nobody.
            context = self._context or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            # trust_env is off, because a configured proxy could cache or change a layer's answers.
            connect = partial(httpx.AsyncClient, transport=self._transport, verify=context, trust_env=False)
            pool = self._pools[server] = HttpPool(connect, LAYER_CONNECTIONS_MAX)
        return pool
