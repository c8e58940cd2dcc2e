"""The coordinator sends requests from uvloop, whose TLS differs from asyncio's."""

import asyncio
import socket
import ssl
from unittest.mock import patch

import pytest
import uvloop

from weft.runtime.http_async_sockets import AsyncSocketTransport
from weft.runtime.httpx_import import httpx


def test_connection_that_is_closed_before_the_handshake_fails_at_once():
    async def request(listener):
        loop, logged = asyncio.get_running_loop(), []
        loop.set_exception_handler(lambda _, context: logged.append(context))

        async def connect_and_await_close(*arguments):
            transport, protocol = await uvloop.Loop.create_connection(loop, *arguments)
            listener.accept()[0].close()
            async with asyncio.timeout(30):
                while not transport.is_closing():  # noqa: ASYNC110 - a transport has no event for that.
                    await asyncio.sleep(0.001)
            return transport, protocol

        sent = httpx.Request("GET", f"https://127.0.0.1:{listener.getsockname()[1]}/")
        sent.extensions["timeout"] = {"connect": 60, "read": 1}
        with patch.object(loop, "create_connection", connect_and_await_close), pytest.raises(httpx.ConnectError):
            await AsyncSocketTransport(ssl.create_default_context()).handle_async_request(sent)
        return logged

    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert uvloop.run(request(listener)) == []
