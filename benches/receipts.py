"""Receipts: how fast a committee of four coordinators signs them, and how much that slows down the log.

The floor for signing is plain Ed25519 in one process, with one signature for each receipt. A committee signs up to 1024
receipts at once. The floor for the log is the same coordinator while no receipts are requested.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from statistics import median

from benches.control import CONNECTIONS, loaded
from benches.coordinators import coordinator, post
from benches.load import TOKEN
from benches.rounds import ROUNDS, Row, heading, shown
from harness.meanwhile import meanwhile
from harness.servers import Server
from weft.cli.demo.cluster import wait_for_committee
from weft.cli.demo.ports import PortBlock
from weft.client import Client
from weft.model.signing_keys import Domain, SigningKey

MEMBERS = 4
SINGLE = 5
APPEND_ROUNDS = 4 * ROUNDS
_BURST_S = 5.0


def run() -> list[Row]:
    heading(f"receipts of {MEMBERS} coordinators, {CONNECTIONS} callers (floors: plain Ed25519; no receipts)")
    rate = Row("receipts signed", "per s", "")
    latency = Row("one receipt, median", "ms", "")
    append = Row("durable write", "per s", "≥ 0.95")
    with coordinators(MEMBERS) as signing:
        for _ in range(ROUNDS):
            rate.floor.append(_plain_per_s())
            rate.weft.append(_signed_per_s(signing))
            latency.floor.append(1_000 / rate.floor[-1])
            latency.weft.append(_single_ms(signing))
        for number in range(APPEND_ROUNDS):
            # Alternate the order, because a shared machine's speed often changes for longer than one round.
            for requests in (False, True) if number % 2 else (True, False):
                with _requesting_receipts(signing) if requests else nullcontext():
                    (append.weft if requests else append.floor).append(loaded(signing, "describe")["per_s"])
    return shown(rate, latency, append)


@contextmanager
def _requesting_receipts(server: Server) -> Iterator[None]:
    """Requests a receipt every tenth of a second."""

    def ask(ended: threading.Event) -> None:
        with _client(server.port) as client:
            while not ended.wait(0.1):
                client.request_receipt(workload=str(time.time_ns()), rf=1)

    with meanwhile(ask):
        # After a pause, the first receipts are signed at once. What matters is how it goes on.
        time.sleep(_BURST_S)
        yield


@contextmanager
def coordinators(count: int) -> Iterator[Server]:
    """Starts coordinators, each with its own log. They form a committee. Yields the first one."""
    with ExitStack() as stack:
        ports = PortBlock()
        stack.callback(ports.close)
        urls = [f"http://127.0.0.1:{ports.first + number}" for number in range(count)]
        servers: list[Server] = []
        for number, url in enumerate(urls):
            settings = {
                "WEFT_SECRET": "5ec2e7" * 8,
                "WEFT_PEERS": ",".join(other for other in urls if other != url),
            }
            port = str(ports.first + number)
            servers.append(stack.enter_context(coordinator("--port", port, LLORCH_API_TOKEN=TOKEN, **settings)))
        post(servers[0], "/register", b'{"id":"n1","zone":"a","addr":"n1:1","capacity_gb":1}')
        with _client(servers[0].port) as client:
            if wait_for_committee(client) is None:
                raise SystemExit("the coordinators formed no committee")
        yield servers[0]


def _plain_per_s() -> float:
    key, count, began_s = SigningKey(bytes(32), Domain.PEER), 5_000, time.perf_counter()
    for number in range(count):
        key.sign(number.to_bytes(32, "big"))
    return count / (time.perf_counter() - began_s)


def _signed_per_s(server: Server) -> float:
    """The rate of signed receipts, from the first request to the last signature."""
    with _client(server.port) as client:
        before, began_s = client.list_receipts(limit=1).signed, time.perf_counter()
        loaded(server, "receipt")
        while (counts := client.list_receipts(limit=1)).signed < counts.requested:
            time.sleep(0.005)
        return float((counts.signed - before) / (time.perf_counter() - began_s))


def _single_ms(server: Server) -> float:
    took_ms: list[float] = []
    with _client(server.port) as client:
        for number in range(SINGLE):
            # Under load, a receipt waits up to half a second for the next signing round. Pause, so that this one need
            # not wait.
            time.sleep(0.6)
            name, began_s = f"{time.time_ns()}-{number}", time.perf_counter()
            client.request_receipt(workload=name, rf=1)
            client.show_receipt(workload=name, wait_ms=5_000)
            took_ms.append(1_000 * (time.perf_counter() - began_s))
    return median(took_ms)


def _client(port: int) -> Client:
    return Client(f"http://127.0.0.1:{port}", token=TOKEN)
