"""On loopback, the secret's token goes only to this user, to root, or to a holder of the secret."""

import asyncio
import os
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress

import pytest

from harness.servers import Coordinator
from tests.process.conftest import DEADLINE_S
from tests.process.transfers.test_c_and_python import built_libweft
from weft import config
from weft.api.client.http import AsyncHttpxHttp, SyncHttpxHttp
from weft.api.client.interfaces import Request
from weft.dataplane.encryption import require_encryption
from weft.model.errors import BadToken, Unreachable
from weft.model.grant import http_token
from weft.runtime.local_user import is_own_listener

pytestmark = pytest.mark.process

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to be another user")

JOIN_IN_C = """
import ctypes, mmap, sys
library = ctypes.CDLL(sys.argv[1])
library.weft_last_error.restype = ctypes.c_char_p
memory = mmap.mmap(-1, 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
base = ctypes.byref(ctypes.c_char.from_buffer(memory))
assert not library.weft_join_pager(base, ctypes.c_size_t(4096), 0, 1, sys.argv[2].encode())
print(library.weft_last_error().decode())
"""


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


@contextmanager
def other_users_listener(status):
    """Yields its URL, and what it has received."""
    received = []

    def answer():
        with suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    received.append(connection.recv(65_536))
                    connection.sendall(f"HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n".encode())

    with listener_of(65_534) as listener:
        threading.Thread(target=answer, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", received
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def error_of_c_library(url):
    """Why a pager in C cannot join as a node that no cluster has."""
    command = [sys.executable, "-c", JOIN_IN_C, str(built_libweft()), url]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=DEADLINE_S).stdout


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
    with other_users_listener("404 Not Found") as (url, received), pytest.raises(Unreachable, match="was not sent"):
        status_of(url, secret, way)
    assert http_token(secret).encode() not in b"".join(received)


@needs_root
def test_other_users_listener_gets_no_token_from_c(secret):
    with other_users_listener("401 Unauthorized") as (url, received):
        assert "the token was not sent" in error_of_c_library(url)
    assert received
    assert http_token(secret).encode() not in b"".join(received)


def test_c_library_verifies_an_unencrypted_coordinator_that_wants_the_token(secret, tmp_path):
    settings = {"WEFT_ENCRYPTION": "off", "WEFT_TOKENS": "t" * 43}
    with Coordinator(tmp_path, **settings) as own, Coordinator(tmp_path / "other", **settings) as other:
        assert own.client.get("/nodes", headers={"authorization": ""}).status_code == 401
        assert "no cluster exists" in error_of_c_library(own.url)
        assert "different secret" in error_of_c_library(other.url)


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
