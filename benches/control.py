"""The control plane: replay, the ring, memory for each node, and HTTP compared with a bare ASGI application.

Figures without a floor are compared with a promised figure, which is then in the floor's column. FastAPI's CPU time for
the same routes is also printed if FastAPI can be imported, by this Python or by the one that WEFT_BENCH_FASTAPI names.
"""

import os
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.budgets import node_of
from benches.coordinators import CLOUD, bench_folder, coordinator, post
from benches.rounds import ROUNDS, Row, Sample, figure, heading, measured, shown, weft_program
from harness.servers import Server

CONNECTIONS = 32
SECONDS = 2.0
COMMAND_BYTES = 176
"""The size of a node's registration in the log, without the batch that it shares with others."""
ENDPOINT = b'{"transport_type":"tcp","tcp_addr":"192.168.1.10","tcp_port":50051}'
ASGI = str(Path(__file__).parent / "asgi.py")


def run() -> list[Row]:
    return [*_pure(), *_http()]


def _pure() -> list[Row]:
    heading("the core, in one process (the floor is the promise)")
    rows = {
        "events_per_s": Row("replay", "events/s", "≥ 1.00", floor=[400_000]),
        "place_us": Row("place on 1,000 nodes", "µs", "≤ 1.00", floor=[10]),
        "node_bytes": Row("memory a node", "bytes", "≤ 1.00", floor=[4096]),
        "ring_bytes": Row("ring memory, 64 points", "bytes", "", floor=[64 * 12]),
        "build_s": Row("build 100 of 100 TB", "s", "≤ 1.00", floor=[2]),
        "join_ms": Row("then one more joins", "ms", "", floor=[100]),
        "place_p99_us": Row("place there, p99", "µs", "≤ 1.00", floor=[1000]),
    }
    for _ in range(ROUNDS):
        sample = weft_program("rules")
        for key, row in rows.items():
            row.weft.append(sample[key])
    return shown(*rows.values())


def _http() -> list[Row]:
    cpus = len(os.sched_getaffinity(0))
    heading(f"HTTP, {CONNECTIONS} connections, generator and server on the same {cpus} CPUs; the floor is bare ASGI")
    rates = {
        "heartbeat": Row("heartbeat", "per s", "≥ 0.50"),
        "look_up": Row("look an endpoint up", "per s", "≥ 0.50"),
    }
    cpu = {kind: Row(f"CPU, {row.name}", "µs", "") for kind, row in rates.items()}
    register = {
        "per_s": Row("durable register", "per s", "≥ 1.00", floor=[8_000]),
        "p99_us": Row("durable register, p99", "µs", "≤ 1.00", floor=[15_000]),
    }
    disk = Row("of what the disk allows", "per s", "")
    syncs: list[Sample] = []
    with Server(sys.executable, ASGI, "bare") as floor, with_nodes() as weft:
        for _ in range(ROUNDS):
            for kind, row in rates.items():
                for server, samples, cpus_us in ((floor, row.floor, cpu[kind].floor), (weft, row.weft, cpu[kind].weft)):
                    sample = loaded(server, kind)
                    samples.append(sample["per_s"])
                    cpus_us.append(sample["cpu_us"])
            # Use a new coordinator in each round. Otherwise the registry would grow with every round, instead of having
            # a few thousand nodes each time.
            with with_nodes() as fresh:
                sample = loaded(fresh, "register")
            for key, row in register.items():
                row.weft.append(sample[key])
            syncs.append(weft_program("disk", bench_folder(), CONNECTIONS, COMMAND_BYTES, SECONDS))
            disk.weft.append(sample["per_s"])
            disk.floor.append(syncs[-1]["in_place_per_s"])
    ceiling_per_s = statistics.median(disk.floor)
    is_beyond = ceiling_per_s < register["per_s"].floor[0]
    if is_beyond:
        for row in register.values():
            row.bound = ""
    rows = shown(*rates.values(), *cpu.values(), *register.values(), disk)
    print(_disk_lines(syncs, is_beyond))
    print(_fastapi_line(cpu))
    return rows


def _disk_lines(syncs: list[Sample], is_beyond: bool) -> str:
    """The speed of the journal's disk in this run, which limits every program that writes there."""
    in_place = figure(statistics.median(sample["in_place_us"] for sample in syncs))
    growing = figure(statistics.median(sample["growing_us"] for sample in syncs))
    told = (
        f"the journal's disk makes a batch of {CONNECTIONS} durable in {in_place} µs, or in {growing} µs if the file "
        f"grows; {CONNECTIONS} waiting callers cannot be answered faster than that (WEFT_BENCH_DIR chooses another "
        "disk)"
    )
    beyond = "\nthis disk is too slow for the promised rate, so the promise was not checked"
    return told + (beyond if is_beyond else "")


def _fastapi_line(cpu: dict[str, Row]) -> str:
    python = os.environ.get("WEFT_BENCH_FASTAPI", sys.executable)
    tried = subprocess.run([python, "-c", "import fastapi, uvloop, httptools"], capture_output=True, check=False)
    if tried.returncode != 0:
        return f"FastAPI was not compared, because {python} has no fastapi with uvloop and httptools"
    told: list[str] = []
    with Server(python, ASGI, "fastapi") as server:
        for kind, row in cpu.items():
            loaded(server, kind)  # once to warm up
            ours, theirs = sorted(row.weft)[len(row.weft) // 2], loaded(server, kind)["cpu_us"]
            told.append(f"{kind} {figure(theirs)} µs against {figure(ours)} ({theirs / ours:.1f} times)")
    return "FastAPI's CPU time for a request, against Weft's: " + ", ".join(told)


@contextmanager
def with_nodes() -> Iterator[Server]:
    """A coordinator that has a node for each connection."""
    with coordinator(**CLOUD) as server:
        for number in range(CONNECTIONS):
            post(server, "/v2/nodes/register", node_of(number))
            post(server, f"/nodes/n{number}/endpoint", ENDPOINT)
        yield server


def loaded(server: Server, kind: str) -> Sample:
    """Measures a server under load, and the CPU time that it uses for each request."""
    before = server.processor_s()
    sample = measured([sys.executable, "-m", "benches.load", str(server.port), str(CONNECTIONS), str(SECONDS), kind])
    sample["cpu_us"] = (server.processor_s() - before) / sample["requests"] * 1e6
    return sample
