"""`make bench-caches`: a cache beside the stores that inference engines use, over loopback TCP, round after round.

    python -m benches.caches PATH_OF_LMCACHE

`make bench-peers` has single blocks beside their floor and memcached.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benches.peers import environment
from benches.peers.__main__ import HERE, MIB, output_of
from benches.peers.ask_cache import SECRET, lenders
from benches.peers.timing import Operation, daemon
from benches.rounds import ROUNDS, Row, Sample, heading, in_turn, show
from harness.ports import free_port

READ, WRITE = Operation("read", 4 * MIB, 20, 8), Operation("write", 4 * MIB, 20, 8)
FIND = Operation("find", 4_096, 100, 4_000)
QUIET = {"DO_NOT_TRACK": "1", "LMCACHE_TRACK_USAGE": "false"}
LMCACHE_SECONDS_MAX = 300


def asked(command: list[str], extra: dict[str, str], *operations: Operation) -> Sample:
    """Runs a measuring program of `benches.peers`. Returns GB/s for bytes that move, and ms for look-ups."""
    took_us = output_of([*command, *(operation.name for operation in operations)], extra)
    return {
        one.kind: took_us[one.name] / 1e3 if one is FIND else one.size_bytes * one.ranges / took_us[one.name] / 1e3
        for one in operations
    }


def from_python() -> None:
    cache = partial(asked, [sys.executable, "-m", "benches.peers.ask_cache"], {})
    heading("eight blocks of 4 MiB; the floor is Weft's own readv_now")
    direct = partial(asked, [sys.executable, "-m", "benches.peers.ask_weft"], {}, READ)
    in_turn({"read": Row("get", "GB/s", "≥ 0.90")}, direct, partial(cache, READ))
    interpreter, missing = environment.python()
    if why_not := missing.get("mooncake-transfer-engine-non-cuda") or environment.verbs():
        print(f"Mooncake Store was not measured: {why_not}")
        return
    heading("the same; the floor is Mooncake Store")
    extra = {"LD_LIBRARY_PATH": environment.library_path(), "PYTHONPATH": ""}
    store = partial(asked, [str(interpreter), str(HERE / "ask_mooncake_store.py")], extra, READ, FIND, WRITE)
    rows = {"read": Row("get", "GB/s", "≥ 1.00"), "write": Row("put", "GB/s", "≥ 1.00")}
    in_turn(rows | {"find": Row("4 000 look-ups", "ms", "≤ 1.00")}, store, partial(cache, READ, FIND, WRITE))


def in_lmcache(program: str, store: dict[str, object], extra: dict[str, str]) -> Sample:
    """LMCache's own benchmark, which also compares what it loads with what it stored. Returns its median times."""
    with tempfile.NamedTemporaryFile("r") as output:
        command = ["env", *(f"{name}={value}" for name, value in (QUIET | extra).items()), program, "bench", "l2"]
        command += ["--l2-adapter", json.dumps(store), "--num-keys", "16", "--data-size-kb", "4096", "--rounds", "5"]
        command += ["--no-skip-verify", "--format", "json", "--output", output.name]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=LMCACHE_SECONDS_MAX)
        assert done.returncode == 0, done.stdout + done.stderr
        sections = [one for one in json.load(output)["metrics"].values() if "operation" in one]
    moved = {one["operation"].lower(): one for one in sections if one["operation"] != "Lookup"}
    assert all(one["total_success"] == one["total_keys"] for one in moved.values()), moved
    return {operation: one["duration_p50_ms"] for operation, one in moved.items()}


def with_weft(program: str) -> Sample:
    with lenders(1, 1_024 * MIB) as (cluster, _):
        store = {"type": "native_plugin", "module_path": "weft.kv", "class_name": "Blocks"}
        parameters = {"cache": "bench", "name": "bench", "coordinator": cluster.url, "timeout": 5}
        return in_lmcache(program, {**store, "adapter_params": parameters}, {"WEFT_SECRET": SECRET})


def with_redis(program: str) -> Sample:
    path, why_not = environment.server("redis-server", ("redis-server", "redis-tools"))
    assert not why_not, why_not
    command = ["env", f"LD_LIBRARY_PATH={environment.library_path()}", path, "--bind", "127.0.0.1", "--save", ""]
    with daemon([*command, "--port", str(port := free_port())]) as server:
        try:
            return in_lmcache(program, {"type": "resp", "host": "127.0.0.1", "port": port}, {})
        finally:
            server.kill()


def with_folder(program: str) -> Sample:
    with tempfile.TemporaryDirectory(dir=Path(program).parent) as folder:
        return in_lmcache(program, {"type": "fs", "base_path": folder}, {})


def through_lmcache(program: str) -> None:
    stores: list[Callable[[str], Sample]] = [with_weft, with_redis, with_folder]
    ours, redis, folder = zip(*([store(program) for store in stores] for _ in range(ROUNDS)), strict=True)
    for name, theirs, bound in (("redis", redis, "≤ 1.00"), ("a local folder", folder, "")):
        heading(f"lmcache bench l2, sixteen blocks of 4 MiB; the floor is {name}")
        for key in ("store", "load"):
            show(Row(key, "ms", bound, [one[key] for one in theirs], [one[key] for one in ours]))


def with_killed_lender() -> None:
    keys, buffers, longest_s = [str(number) for number in range(40)], [bytearray(65_536) for _ in range(40)], 0.0
    with lenders(2, 64 * MIB) as (cluster, nodes), cluster.cache("bench") as cache:
        cache.put(keys, buffers)
        nodes[0].child.process.kill()
        ends_s = time.monotonic() + 5
        while (began_s := time.monotonic()) < ends_s:
            hit_count = sum(cache.get(keys, buffers))
            longest_s = max(longest_s, time.monotonic() - began_s)
    print(f"\nafter a kill of one lender of two: {hit_count} of 40 hits, longest call {longest_s * 1e3:.0f} ms (≤ 100)")


if __name__ == "__main__":
    with_killed_lender()
    from_python()
    through_lmcache(sys.argv[1])
