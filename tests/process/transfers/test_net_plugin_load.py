"""The transport `tcpx` with many peers, both directions at once, and sizes around its thresholds."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import permutations
from typing import Final

import pytest

from tests.net_plugins import await_plugin, plugin_bytes
from weft.dataplane.endpoint import Endpoint, Peer

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("net_plugin")]

EDGES: Final = (64 << 10, 256 << 10, 2 << 20, 8 << 20)
"""The smallest payload of the plugin, its piece, its ring, and a lane's window."""
SIZES: Final = (1, *(edge + off for edge in EDGES for off in (-1, 0, 1)))


def exchange(caller: Endpoint, owner: Endpoint, seed: int) -> Peer:
    """Write and read back every size: blocking, and then with all reads and writes in flight together."""
    content = random.Random(seed).randbytes(max(SIZES) + 3)
    with owner.register(shared := bytearray(len(content))) as registration:
        peer, advert = caller.connect(owner.metadata), registration.advertise()
        await_plugin(caller, peer, advert)
        for size in SIZES:
            peer.write_now(advert, content[3 : 3 + size], offset=3)
            peer.read_now(advert, back := bytearray(size), offset=3)
            assert back == content[3 : 3 + size]
            assert shared[3 + size : 4 + size] in (b"", b"\0")
        with owner.register(written := bytearray(len(content))) as other:
            target, buffers = other.advertise(), [bytearray(size) for size in SIZES]
            transfers = [
                transfer
                for buffer in buffers
                for transfer in (peer.read(advert, buffer, offset=3), peer.write(target, content[: len(buffer)]))
            ]
            for transfer in transfers:
                transfer.wait()
        assert all(buffer == content[3 : 3 + len(buffer)] for buffer in buffers)
        assert written == content[:-3] + bytes(3)
    return peer


def test_tcpx_peers_all_read_and_write_each_other_at_once() -> None:
    with ExitStack() as stack:
        endpoints = [stack.enter_context(Endpoint.listen(secret=b"tests", transport="tcpx")) for _ in range(3)]
        pairs = list(permutations(endpoints, 2))
        with ThreadPoolExecutor(len(pairs)) as threads:
            for done in [threads.submit(exchange, *pair, seed) for seed, pair in enumerate(pairs)]:
                stack.enter_context(done.result())
        for endpoint in endpoints:
            assert [peer.trouble for peer in endpoint.status().peers if peer.trouble] == []
            assert plugin_bytes(endpoint) > 2 * sum(SIZES)
