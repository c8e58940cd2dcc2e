"""Regions with replicas, while lenders drain and fail: `python -m benches replicas`.

It compares flushes to two replicas with flushes to one, and a program's reads while a lender drains with its reads
before. Then it kills a lender, and measures the slowest read and the time until every extent has two replicas again.
"""

import random
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import weft
from benches.rounds import Row, heading, shown
from weft.cli.demo.cluster import DemoNode, start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.model.grant import http_token

_SECRET = "5" * 64
_MIB = 1 << 20
_REGION_BYTES = 64 * _MIB
_ROUNDS = 5
_WATCH_S = 3.0
_MOVED_S_MAX = 60.0


def run() -> list[Row]:
    """Prints and returns the measured rows."""
    heading(f"replicas ({_REGION_BYTES >> 20} MiB on lenders of loopback; medians of {_ROUNDS} rounds)")
    with _cluster() as (cluster, client, nodes):
        flushes = _flushes(cluster)
        region = cluster.region("read", size=_REGION_BYTES, replicas=2)
        with region.attach("exclusive") as memory:
            memory.write(0, random.Random(1).randbytes(_REGION_BYTES))
        region.seal()
        with region.attach("read", local="8MiB") as memory:
            quiet = _reads(memory, lambda: time.sleep(_WATCH_S))
            drained = region.layout.bands[0].extents[0].replicas[0].node_id
            client.drain_node(node_id=drained)
            draining = _reads(memory, lambda: _until_moved(region, drained))
            killed = region.layout.bands[0].extents[0].replicas[0].node_id
            nodes[killed].child.kill()
            began_s = time.monotonic()
            dying = _reads(memory, lambda: _until_moved(region, killed))
            whole_s = time.monotonic() - began_s
    rows = shown(
        Row("flush, two replicas (one)", "MiB/s", "≥ 0.45", floor=[flushes[1]], weft=[flushes[2]]),
        Row("read while a lender drains, p99 (before)", "µs", "", floor=[_p99(quiet)], weft=[_p99(draining)]),
        Row("read when a lender is killed, longest (before)", "µs", "", floor=[max(quiet)], weft=[max(dying)]),
    )
    print(f"two replicas again {whole_s:.1f} s after the kill")
    return rows


@contextmanager
def _cluster() -> Iterator[tuple[weft.Cluster, weft.Client, dict[str, DemoNode]]]:
    with Crew({"WEFT_SECRET": _SECRET, "WEFT_TRANSPORT": "tcp"}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew, {"ORCHESTRATORD_NODE_TIMEOUT_MS": "5000"})
        nodes = {name: start_node(crew, name, url, 4 * _REGION_BYTES) for name in "abcd"}
        token = http_token(bytes.fromhex(_SECRET))
        with weft.connect(url, secret=_SECRET, holder="bench") as cluster, weft.Client(url, token=token) as client:
            yield cluster, client, nodes


def _flushes(cluster: weft.Cluster) -> dict[int, float]:
    """The rate at which a changed region is flushed, by its number of replicas."""
    rates: dict[int, list[float]] = {1: [], 2: []}
    for turn in range(_ROUNDS):
        for replicas, found in rates.items():
            region = cluster.region(f"flush-{turn}-{replicas}", size=_REGION_BYTES, replicas=replicas)
            with region.attach("exclusive", local=2 * _REGION_BYTES) as memory:
                memory.write(0, bytes([turn + 1]) * _REGION_BYTES)
                began_s = time.perf_counter()
                memory.flush()
                found.append(_REGION_BYTES / _MIB / (time.perf_counter() - began_s))
            region.delete()
    return {replicas: statistics.median(found) for replicas, found in rates.items()}


def _reads(memory: weft.Attachment, meanwhile: Callable[[], None]) -> list[float]:
    """Reads random pages while `meanwhile` runs. Returns the time of each read in microseconds."""
    rng, found = random.Random(2), list[float]()
    other = threading.Thread(target=meanwhile)
    other.start()
    while other.is_alive():
        offset = rng.randrange(_REGION_BYTES // 4096) * 4096
        began_s = time.perf_counter()
        memory.read(offset, 1)
        found.append(1e6 * (time.perf_counter() - began_s))
    other.join()
    return found


def _until_moved(region: weft.Region, node_id: str) -> None:
    """Waits until each extent has two replicas, none of them on this node."""
    ends_at_s = time.monotonic() + _MOVED_S_MAX
    while time.monotonic() < ends_at_s:
        layout = region.refresh().layout
        homes = [
            {replica.node_id for replica in extent.replicas if not extent.copies}
            for band in layout.bands
            for extent in band.extents
        ]
        if all(len(nodes) == 2 and node_id not in nodes for nodes in homes):
            return
        time.sleep(0.05)
    raise SystemExit(f"the extents of {node_id} did not move in {_MOVED_S_MAX:.0f} s")


def _p99(times_us: list[float]) -> float:
    return sorted(times_us)[len(times_us) * 99 // 100]
