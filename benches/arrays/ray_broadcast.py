"""One host publishes a value and all others read it: `ray.put` and `ray.get` compared with `share` and `shared`.

`ray.put` stores the value locally and `share` sends it to the lenders, so the rows have the read alone and both steps.
Ray probes outside addresses when it starts; these hosts have no route to them.

`python -m benches.arrays.ray_broadcast ADDRESS...` is Ray's driver, on the first host. Each input line is a version.
"""

import json
import secrets
import sys
import tempfile
import time
from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any

import numpy as np

from benches.hosts.cluster import COUNTS, MEGABITS, MIB, cluster, read_everywhere, together
from benches.hosts.content import table
from benches.rounds import ROUNDS, Row, heading, shown
from harness.clusters import DEADLINE_S, Host, reply
from harness.unavailable import Unavailable
from weft.cli.demo.crew import Child

_PORT = 6_379
_FORMS = {"paged": "shared 0", "copied": "shared 1"}


def compared() -> list[Row]:
    heading(f"a broadcast of {2 * MIB} MiB ({MEGABITS} Mbit/s per host; floor: Ray, unencrypted)")
    if not find_spec("ray"):
        raise Unavailable("it needs Ray")
    return [row for count in COUNTS for row in _rows(count)]


def _rows(count: int) -> Iterator[Row]:
    steps = ("get", "put+get")
    rows = {(form, step): Row(f"{count} hosts, {step}, {form}", "s", "") for step in steps for form in _FORMS}
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, cluster(count) as (hosts, workers):
        driver = _start_ray(hosts, folder)
        for version in range(ROUNDS):
            driver.say(str(version))
            ray_s = reply(driver)
            together(workers[:1], f"prepare_value {version}")
            for form, command in _FORMS.items():
                put_s = together(workers[:1], "share")["seconds"]
                get_s = read_everywhere(workers[1:], command, version, count - 2)
                for step, seconds in zip(steps, (get_s, put_s + get_s), strict=True):
                    rows[form, step].floor.append(ray_s[step])
                    rows[form, step].weft.append(seconds)
    yield from shown(*rows.values())


def _start_ray(hosts: dict[str, Host], folder: str) -> Child:
    """Starts a Ray node on each host, and returns the driver. Ray's processes are killed with their namespaces."""
    first = next(iter(hosts))
    settings = {"RAY_AUTH_TOKEN": secrets.token_hex(32), "RAY_USAGE_STATS_ENABLED": "0"}
    head = ("--head", f"--port={_PORT}", "--include-dashboard=false", f"--temp-dir={folder}")
    options = ("--block", "--num-cpus=1", f"--object-store-memory={(6 * MIB + 80) << 20}")
    for address, host in hosts.items():
        role = head if address == first else (f"--address={first}:{_PORT}",)
        start = (sys.executable, "-u", "-m", "ray.scripts.scripts", "start", f"--node-ip-address={address}")
        host.run("Ray", *start, *options, *role, environment=settings).line_with("runtime started", DEADLINE_S)
    return hosts[first].run("Ray's driver", sys.executable, "-u", "-m", __name__, *hosts, environment=settings)


def main(first: str, *others: str) -> None:
    import ray

    @ray.remote
    class Reader:
        def read(self, references: list[Any]) -> None:
            self.value = ray.get(references[0])
            self.value[:, 0].sum()

        def check(self, version: int) -> None:
            assert np.array_equal(self.value, table(2 * MIB, version)), "wrong bytes"
            del self.value

    ray.init(address=f"{first}:{_PORT}", _node_ip_address=first, log_to_driver=False)
    readers = [Reader.options(resources={f"node:{address}": 1}).remote() for address in others]
    warm_up = ray.put(table(1))
    ray.get([reader.read.remote([warm_up]) for reader in readers])
    for version in map(int, sys.stdin):
        value = table(2 * MIB, version)
        began = time.perf_counter()
        reference = ray.put(value)
        stored = time.perf_counter()
        ray.get([reader.read.remote([reference]) for reader in readers])
        ended = time.perf_counter()
        ray.get([reader.check.remote(version) for reader in readers])
        del reference
        print(json.dumps({"get": ended - stored, "put+get": ended - began}))


if __name__ == "__main__":
    main(*sys.argv[1:])
