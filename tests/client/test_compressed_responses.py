"""A small compressed response does not expand in memory."""

import asyncio
import gzip
import tracemalloc
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from weft.api.client.encryption import PROBE
from weft.api.client.http import AsyncHttpxHttp, SyncHttpxHttp
from weft.client.datasets.http_source import HttpSource
from weft.ledger.journal.nats_sync import check_sync
from weft.model.errors import Disconnected, JournalFailed
from weft.model.journal_address import parse_journal

EXPANDED_BYTES = 64 << 20


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    """A server that compresses whatever the request says."""
    body = gzip.compress(bytes(EXPANDED_BYTES), compresslevel=1)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(206 if "Range" in self.headers else 200)
            self.send_header("Content-Encoding", "gzip")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_client_refuses_it(address: str) -> None:
    http = SyncHttpxHttp(f"http://{address}")
    with pytest.raises(Disconnected, match=r"a compressed body.*proxy"):
        http.send(PROBE, 30)
    with pytest.raises(Disconnected, match="a compressed body"), http.stream(PROBE, 30):
        pass
    http.close()


def test_asynchronous_client_refuses_it(address: str) -> None:
    async def send() -> None:
        http = AsyncHttpxHttp(f"http://{address}")
        try:
            await http.send(PROBE, 30)
        finally:
            await http.close()

    with pytest.raises(Disconnected, match="a compressed body"):
        asyncio.run(send())


def test_monitor_of_nats_may_not_compress(address: str) -> None:
    with pytest.raises(JournalFailed, match="a compressed body"):
        asyncio.run(check_sync(parse_journal(f"nats://{address}?monitor={address}", "WEFT_JOURNAL")))


def test_range_of_a_dataset_is_read_only_to_its_length(address: str) -> None:
    pytest.importorskip("aiohttp")
    file = HttpSource(pytest.importorskip("fsspec").filesystem("http")).open(f"http://{address}/a")
    tracemalloc.start()
    try:
        with pytest.raises(OSError, match="the wrong range"):
            file.read_into(0, memoryview(bytearray(100)))
        assert tracemalloc.get_traced_memory()[1] < EXPANDED_BYTES // 2
    finally:
        tracemalloc.stop()
