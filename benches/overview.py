"""The coordinator's CPU time for the overview: `python -m benches.overview`.

A thousand nodes have just reported traffic, and every second an event changes the state. So the coordinator makes a new
summary every second, and sends it to ten viewers. The CPU time of as many seconds without viewers is subtracted.
"""

import asyncio
import secrets
from typing import Any

import httpx

from benches.coordinators import coordinator
from harness.servers import Server

NODES, VIEWERS, SECONDS = 1_000, 10, 8


async def view(http: httpx.AsyncClient, sizes: list[int]) -> None:
    async with http.stream("GET", "/overview", headers={"accept": "text/event-stream"}, timeout=None) as answer:
        async for part in answer.aiter_bytes():
            sizes[0] += len(part)


async def change(http: httpx.AsyncClient, seconds: int) -> None:
    """Registers an object every second."""
    for _ in range(seconds):
        body: dict[str, Any] = {"hash": secrets.token_hex(32), "size": 1}
        (await http.post("/object/register", json=body)).raise_for_status()
        await asyncio.sleep(1)


async def beat(http: httpx.AsyncClient) -> None:
    """Sends two heartbeats for each node, with traffic between them."""
    for reads in (0, 1_000):
        for number in range(NODES):
            seen = {"lend_bytes": 1 << 30, "counters": {"reads": reads + number, "read_bytes": reads << 12}}
            body = {"incarnation": f"{number + 1:016x}", "generation": 0, "observations": seen}
            (await http.post(f"/nodes/n{number}/beat", json=body)).raise_for_status()


async def run(server: Server) -> None:
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{server.port}") as http:
        machine = {"cpu_count": 4, "memory_mb": 8192, "lend_bytes": 1 << 30, "status": "active"}
        nodes = [
            {"node_id": f"n{number}", "hostname": "h", "ip_address": "10.0.0.1", **machine} for number in range(NODES)
        ]
        (await http.post("/cluster", json={"name": "weft", "nodes": nodes})).raise_for_status()
        spent: list[float] = []
        sizes = [0]
        for viewers in (0, VIEWERS):
            await beat(http)
            viewing = [asyncio.create_task(view(http, sizes)) for _ in range(viewers)]
            await asyncio.sleep(1)
            before = server.processor_s()
            await change(http, SECONDS)
            spent.append(server.processor_s() - before)
            for task in viewing:
                task.cancel()
            await asyncio.gather(*viewing, return_exceptions=True)
        share = 100 * (spent[1] - spent[0]) / SECONDS
        sent = sizes[0] / VIEWERS / SECONDS
        print(f"{NODES} nodes, {VIEWERS} viewers: {share:.2f} % of a CPU, {sent / 1000:.0f} kB a second and viewer")


if __name__ == "__main__":
    with coordinator() as started:
        asyncio.run(run(started))
