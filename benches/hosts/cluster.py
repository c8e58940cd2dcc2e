"""Hosts on a switch, each with a lender and a worker. The coordinator runs on the switch."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from benches.rounds import Sample
from harness import network
from harness.clusters import Host, hosts_on_switch, reply
from weft.cli.demo.cluster import start_node
from weft.cli.demo.crew import Child

COUNTS = [int(count) for count in os.environ.get("WEFT_BENCH_HOSTS", "4 16").split()]
MIB = int(os.environ.get("WEFT_BENCH_HOST_MIB", "32"))
MEGABITS = 100
"""So slow that the links are the limit, and the CPUs that all hosts share are not."""


@contextmanager
def cluster(count: int) -> Iterator[tuple[dict[str, Host], list[Child]]]:
    """Yields the hosts by address, and their workers."""
    if not 2 <= count <= network.PORTS_MAX:
        raise SystemExit(f"WEFT_BENCH_HOSTS has {count}; use numbers from 2 to {network.PORTS_MAX}")
    with hosts_on_switch(count, MEGABITS) as (url, hosts):
        for rank, (address, host) in enumerate(hosts.items()):
            start_node(host, f"host{rank}", url, (8 * MIB + 16) << 20, host=address)
        workers = []
        for rank, host in enumerate(hosts.values()):
            workers.append(host.start(f"worker{rank}", "-m", "benches.hosts.worker", str(rank), str(MIB), *hosts))
            reply(workers[-1])
        yield hosts, workers


def together(workers: list[Child], command: str) -> Sample:
    """Runs a command on all workers at once. Returns the time until the last is done, and the bytes they received."""
    for worker in workers:
        worker.say(command)
    replies = [reply(worker) for worker in workers]
    return {
        "seconds": max(one["ended"] for one in replies) - min(one["began"] for one in replies),
        "received": sum(one["received"] for one in replies),
    }


def read_everywhere(workers: list[Child], command: str, version: int, copies: int) -> float:
    """Times a read of twice MIB, and checks its bytes and that so many copies of them crossed the links."""
    sample = together(workers, command)
    together(workers, f"check {version}")
    if sample["received"] < 0.95 * copies * (2 * MIB << 20):
        raise SystemExit(f"`{command}` transferred only {sample['received']:,} bytes, so it did not measure the links")
    return sample["seconds"]
