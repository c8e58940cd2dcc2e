"""One coordinator with many simulated nodes: `python -m benches.many_nodes [COUNT...]`.

Each node has a connection without TLS, and sends what an idle `weft node` does: it joins, presents its key, follows its
peers' endpoints, and reports 16 peers in long-polling heartbeats. Requests have the timeout of real ones. Meanwhile a
client makes durable writes. The phases are the joins, a steady state, and the time after a SIGKILL and restart of the
coordinator. The cost of a join is that of the first phase, less what its idle heartbeats cost in the second.
"""

import asyncio
import json
import os
import random
import re
import secrets
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
import uvloop

from benches.coordinators import bench_folder, post
from benches.load import TOKEN, format_request
from harness.servers import Coordinator, Server
from weft.api.heartbeat import BEAT_WAIT_MS, PEERS_REPORTED_MAX, PEERS_VERSION, BeatReply
from weft.api.rotation.messages import sign
from weft.api.secret import KeyringReport
from weft.model.constants import REQUEST_MS_MAX
from weft.model.keyring import Phase
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.open_files_limit import raise_open_files_limit

JOINS_PER_S, STEADY_S, DEADLINE_S = 100, 30, 600
RETRY_S = 5
"""The longest pause of a node between attempts."""
PEERS = [{"node_id": f"n{one}", "transport": "tcp", "rtt_us": 90, "tier": "fast"} for one in range(PEERS_REPORTED_MAX)]
OBSERVED = {"lend_bytes": 1 << 30, "peers": msgspec.Raw(msgspec.json.encode(PEERS)), "unreachable": []}
CURSOR = re.compile(rb'"version":(\d+),"source":"([^"]+)"')


@dataclass
class Traffic:
    """Totals of all connections. Those opened before `started_s` may fail because the coordinator was killed."""

    moved_bytes: int = 0
    idle_beats: int = 0
    failed: int = 0
    cpu_s: float = 0.0
    started_s: float = 0.0


TRAFFIC = Traffic()


class Connection:
    """Takes less CPU time than the coordinator does for a request, which httpx would not."""

    def __init__(self, port: int) -> None:
        self.port, self.opened_s = port, 0.0
        self.streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def call(self, path: str, body: object = None, wait_ms: int = 0) -> bytes:
        """Retries while the coordinator is down or overloaded."""
        request = (
            format_request("GET", path) if body is None else format_request("POST", path, msgspec.json.encode(body))
        )
        while True:
            sent_s = time.monotonic()
            self.opened_s = sent_s if self.streams is None else self.opened_s
            try:
                async with asyncio.timeout((REQUEST_MS_MAX + wait_ms) / 1_000):
                    self.streams = self.streams or await asyncio.open_connection("127.0.0.1", self.port)
                    reader, writer = self.streams
                    writer.write(request)
                    head = await reader.readuntil(b"\r\n\r\n")
                    content = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
                TRAFFIC.moved_bytes += len(request) + len(head) + len(content)
                TRAFFIC.idle_beats += 0 < 0.9 * wait_ms < 1_000 * (time.monotonic() - sent_s)
                if (status := int(head[9:12])) not in (503, 504):
                    assert status < 300 or b"NODE_EXISTS" in content, (path, content)
                    return content
            except OSError, asyncio.IncompleteReadError:
                self.close()
            TRAFFIC.failed += self.opened_s > TRAFFIC.started_s
            await asyncio.sleep(random.uniform(0, RETRY_S))

    def close(self) -> None:
        if self.streams is not None:
            self.streams[1].close()
        self.streams = None


async def simulate_node(link: Connection, number: int, served: set[int]) -> None:
    await asyncio.sleep(number / JOINS_PER_S)
    name, host, key = f"n{number}", f"10.0.{number >> 8}.{number & 255}", SigningKey(os.urandom(32), Domain.MACHINE)
    machine = {"cpu_count": 4, "memory_mb": 8192, "lend_bytes": 1 << 30, "status": "active"}
    await link.call("/nodes", {"node_id": name, "hostname": name, "ip_address": host, **machine})
    await link.call(f"/nodes/{name}/endpoint", {"transport_type": "tcp", "tcp_addr": host, "tcp_port": 50051})
    report = sign(KeyringReport(node_id=name, key=key.public.hex(), phase=Phase.RETIRE, proof=""), key)
    counters, wait_ms = {PEERS_VERSION: 0}, 0
    beat = {"incarnation": f"{number + 1:016x}", "generation": 0, "observations": OBSERVED | {"counters": counters}}
    version, source, keyring_version = b"0", b"", ""
    while True:
        reply = msgspec.json.decode(await link.call(f"/nodes/{name}/beat", beat, wait_ms), type=BeatReply)
        wait_ms = max(BEAT_WAIT_MS, reply.next_wait_ms)
        beat |= {"generation": reply.generation, "wait_ms": wait_ms}
        if reply.peers is not None:
            counters[PEERS_VERSION] = reply.peers.version
        elif reply.endpoints_version != int(version):
            ending = (await link.call(f"/endpoints?since={version.decode()}&source={source.decode()}"))[-200:]
            ((version, source),) = CURSOR.findall(ending)
        if reply.keyring_version != keyring_version:
            await link.call("/secret/reports", report)
            keyring_version = reply.keyring_version
            served.add(number)


def peak_mib_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


async def measure(phase: str, server: Server, is_over: Callable[[], bool]) -> None:
    client, took_ms, failed = Connection(server.port), [], TRAFFIC.failed
    began_s, cpu_s = time.monotonic(), server.processor_s()
    while not took_ms or not is_over():
        sent_s = time.monotonic()
        await client.call("/object/register", {"hash": secrets.token_hex(32), "size": 1})
        took_ms.append(1_000 * (time.monotonic() - sent_s))
        await asyncio.sleep(0.1)
    seconds, cpu_s = time.monotonic() - began_s, server.processor_s() - cpu_s
    peak_mib = peak_mib_of(server.child.pid)
    online = json.loads(await client.call("/cluster?members=0"))["active_nodes"]
    client.close()
    took_ms.sort()
    print(
        f"  {phase}: {seconds:.0f} s, {cpu_s / seconds:.0%} of a CPU, peak {peak_mib} MiB, {online} online, "
        f"a write takes {took_ms[len(took_ms) // 2]:.1f} ms (at most {took_ms[-1]:.0f} ms), "
        f"{TRAFFIC.failed - failed} requests failed",
        flush=True,
    )


def print_join_cost(count: int, before: Traffic, joined: Traffic, steady: Traffic) -> None:
    idle_share = (joined.idle_beats - before.idle_beats) / (steady.idle_beats - joined.idle_beats)
    moved_bytes = joined.moved_bytes - before.moved_bytes - idle_share * (steady.moved_bytes - joined.moved_bytes)
    cpu_s = joined.cpu_s - before.cpu_s - idle_share * (steady.cpu_s - joined.cpu_s)
    print(f"  one join: {moved_bytes / count:.0f} bytes, {1_000 * cpu_s / count:.1f} ms of CPU time", flush=True)


async def run(count: int, folder: str) -> None:
    served = set[int]()
    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
        with Coordinator(Path(folder), WEFT_TOKENS=TOKEN) as server:
            post(server, "/cluster", b'{"name": "weft", "nodes": []}')
            before = replace(TRAFFIC, cpu_s=server.processor_s())
            links = [Connection(server.port) for _ in range(count)]
            nodes = [group.create_task(simulate_node(link, number, served)) for number, link in enumerate(links)]
            await measure("joining", server, lambda: len(served) == count)
            await asyncio.sleep(STEADY_S / 2)  # Until every node has the last endpoint.
            joined = replace(TRAFFIC, cpu_s=server.processor_s())
            ends_s = time.monotonic() + STEADY_S
            await measure("steady", server, lambda: time.monotonic() > ends_s)
            print_join_cost(count, before, joined, replace(TRAFFIC, cpu_s=server.processor_s()))
        served.clear()
        with Coordinator(Path(folder), "--port", str(server.port), WEFT_TOKENS=TOKEN) as server:
            TRAFFIC.started_s = time.monotonic()
            await measure("reconnecting", server, lambda: len(served) == count)
            for node, link in zip(nodes, links, strict=True):
                node.cancel()
                link.close()


if __name__ == "__main__":
    raise_open_files_limit()
    for size in map(int, sys.argv[1:] or (1_000, 10_000)):
        print(f"{size} nodes", flush=True)
        with tempfile.TemporaryDirectory(dir=bench_folder()) as directory:
            uvloop.run(run(size, directory))
