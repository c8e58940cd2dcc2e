"""On loopback, the secret's token goes only to this user, to root, or to a holder of the secret."""

import asyncio
import os
import socket
import threading
from contextlib import suppress

import pytest

from harness.servers import Coordinator
from tests.process.conftest import DEADLINE_S
from weft import config
from weft.api.client.http import AsyncHttpxHttp, SyncHttpxHttp
from weft.api.client.interfaces import Request
from weft.dataplane.encryption import require_encryption
from weft.model.errors import BadToken, Unreachable
from weft.model.grant import http_token
from weft.runtime.local_user import is_own_listener

pytestmark = pytest.mark.process

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to be another user")


@pytest.fixture
def secret(tmp_path, monkeypatch):
    for variable in ("WEFT_SECRET", "WEFT_SECRET_FILE", "WEFT_ENCRYPTION"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))
    yield (made := config.create_secret(tmp_path))
    require_encryption(made, is_required=False)


def listener_of(user, host="127.0.0.1", **settings):
    listener = socket.create_server((host, 0), **settings)
    os.fchown(listener.fileno(), user, -1)
    return listener


def status_of(url, secret, way):
    request = Request(
        method="GET", target="/nodes", headers={"authorization": f"Bearer {http_token(secret)}"}, body=None
    )

    async def ask():
        http = AsyncHttpxHttp(url)
        try:
            if way == "async send":
                return (await http.send(request, DEADLINE_S)).status
            async with http.stream(request, DEADLINE_S) as answer:
                return answer.status
        finally:
            await http.close()

    if way.startswith("async"):
        return asyncio.run(ask())
    http = SyncHttpxHttp(url)
    try:
        if way == "send":
            return http.send(request, DEADLINE_S).status
        with http.stream(request, DEADLINE_S) as answer:
            return answer.status
    finally:
        http.close()


@needs_root
@pytest.mark.parametrize("way", ["send", "stream", "async send", "async stream"])
@pytest.mark.parametrize("is_given", [False, True])
def test_other_users_listener_gets_no_token(secret, monkeypatch, way, is_given):
    if is_given:
        monkeypatch.setenv("WEFT_SECRET", secret.decode())
    received = []

    def answer():
        with suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    received.append(connection.recv(65_536))
                    connection.sendall(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n")

    with listener_of(65_534) as listener:
        threading.Thread(target=answer, daemon=True).start()
        try:
            with pytest.raises(Unreachable, match="the token was not sent"):
                status_of(f"http://127.0.0.1:{listener.getsockname()[1]}", secret, way)
        finally:
            listener.shutdown(socket.SHUT_RDWR)
    assert http_token(secret).encode() not in b"".join(received)


@pytest.mark.parametrize("setting", ["", "on", "off"])
def test_other_users_coordinator_must_have_the_secret(secret, tmp_path, monkeypatch, setting):
    monkeypatch.setattr("weft.api.client.http.is_own_listener", lambda *_: False)
    with Coordinator(tmp_path, WEFT_ENCRYPTION="off") as own, Coordinator(tmp_path / "other") as other:
        monkeypatch.setenv("WEFT_ENCRYPTION", setting)
        assert status_of(own.url, secret, "send") == 200
        with pytest.raises(BadToken, match="different secret"):
            status_of(other.url, secret, "send")


@needs_root
@pytest.mark.parametrize(("bound", "host"), [("127.0.0.1", "127.0.0.1"), ("::", "127.0.0.1"), ("::1", "::1")])
@pytest.mark.parametrize("user", [0, 65_534])
def test_listener_is_known_before_and_after_it_accepts(bound, host, user):
    family = socket.AF_INET6 if ":" in bound else socket.AF_INET
    try:
        listener = listener_of(user, bound, family=family, dualstack_ipv6=bound == "::")
    except OSError, ValueError:
        pytest.skip(f"needs {bound}")
    with listener, socket.create_connection(server := (host, listener.getsockname()[1])) as client:
        address = client.getsockname()[:2]
        assert is_own_listener(address, server) == (user == 0)
        with listener.accept()[0] as accepted:
            assert is_own_listener(address, server) == (user == 0)
            os.fchown(accepted.fileno(), 65_534, -1)
            assert not is_own_listener(address, server)
