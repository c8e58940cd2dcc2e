"""`make bench-peers`: compares the floor, Weft and similar products (its peers) in one table.

All of them move CPU memory over loopback TCP from Python, in their default configurations, under cubic and under bbr.
None encrypts. Weft has checksums unless WEFT_CHECKSUMS=off, and the table says which.
The machine's speed changes, so only figures of one run are compared, and all products run each operation in turn. Weft
and the floor run several times in each round, because the bound for their ratio is the narrowest. The ratio is the
median of the ratios of all turns; the other figures are medians too. In the lines marked busy, another process keeps
one CPU busy.
"""

import json
import os
import platform
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from pathlib import Path

from benches.peers import environment
from benches.peers.ask_cache import SECRET
from benches.peers.timing import PROGRAM_SECONDS_MAX, Operation
from benches.rounds import ROUNDS, Row, busy_process, end_run, figure, floor_path

KIB, MIB = 1 << 10, 1 << 20
FLOOR = "floor"
_CHECKSUMS = "without" if os.environ.get("WEFT_CHECKSUMS") == "off" else "with"
NIXL_PLUGINS = Path(os.environ.get("WEFT_NIXL_PLUGINS", ".build/nixl/plugins")).absolute()
HERE = Path(__file__).parent
# Later than a program's own alarm, which ends it properly.
KILL_AFTER_SECONDS = PROGRAM_SECONDS_MAX + 10
BBR_BUFFER_KIB = 128
FAILURES_MAX = 2
# Turns of Weft and the floor in each round. A turn takes a second, so a minute of other load cannot decide the result.
TURNS = 3
CACHE_PROMISES = (
    ("read 4 KiB", FLOOR, "≤ 1.15"),
    ("read 64 KiB", FLOOR, "≥ 0.95"),
    ("read 64 MiB", "memcached", "≥ 1.00"),
)


@dataclass(frozen=True)
class Line:
    """One row of the table: an operation, its unit, and Weft's promises for it."""

    name: str
    operation: Operation
    floor: Operation  # The floor's operation. For sixteen small reads in one call, it is one read of their total size.
    unit: str
    bound: str
    ahead_of: str  # The products that Weft must beat: "all", one name, or "" for none.
    busy: bool = False  # Whether another process keeps a CPU busy meanwhile.

    def value(self, microseconds: float) -> float:
        moved = self.operation.size_bytes * self.operation.ranges
        return microseconds if self.unit == "µs" else moved / microseconds / 1e3


def lines() -> list[Line]:
    small, batch = Operation("read", 4 * KIB, 4_000, 1), Operation("read", 4 * KIB, 2_000, 16)
    medium = Operation("read", 64 * KIB, 2_000, 1)
    # The first hundred or so reads of 1 MiB are a tenth slower for every product, until the kernel has enough free
    # pages on both CPUs. There are so many calls that the median is one of the later ones.
    large, huge = Operation("read", MIB, 1_000, 1), Operation("read", 64 * MIB, 7, 1)
    written = Operation("write", 64 * MIB, 7, 1)
    return [
        Line("read 4 KiB", small, small, "µs", "≤ 1.30", "NIXL"),
        Line("read sixteen 4 KiB", batch, medium, "GB/s", "", ""),
        Line("read 64 KiB", medium, medium, "GB/s", "≥ 0.90", "all"),
        Line("read 1 MiB", large, large, "GB/s", "≥ 0.90", "all"),
        Line("read 64 MiB", huge, huge, "GB/s", "≥ 0.90", "all"),
        Line("write 64 MiB", written, written, "GB/s", "≥ 0.90", "all"),
        Line("read 64 MiB, busy", huge, huge, "GB/s", "", "all", busy=True),
        Line("write 64 MiB, busy", written, written, "GB/s", "", "all", busy=True),
    ]


@dataclass
class Party:
    """A product that is measured, or the reason why it is not. `samples` has the median times in microseconds of each
    turn, by line.
    """

    name: str
    run: Callable[[list[Operation]], dict[str, float]]
    why_not: str = ""
    is_ours: bool = False  # Whether it is built on Weft, which then need not be ahead of it.
    samples: dict[str, list[float]] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def sample(self, wanted: list[Line]) -> None:
        """Measures these lines once. After two failures the product is left out, because a median of few turns would be
        chance.
        """
        if self.why_not:
            return
        operations = {line.name: line.floor if self.name == FLOOR else line.operation for line in wanted}
        try:
            results = self.run(list(dict.fromkeys(operations.values())))
        except (RuntimeError, OSError, ValueError, subprocess.TimeoutExpired) as error:
            self.failures.append(" ".join(str(error).split())[:200])
            if len(self.failures) == FAILURES_MAX:
                self.why_not = self.failures[-1]
            return
        for name, operation in operations.items():
            self.samples.setdefault(name, []).append(results[operation.name])

    def values(self, line: Line) -> list[float]:
        """The samples of all turns, in the line's unit."""
        return [] if self.why_not else [line.value(taken) for taken in self.samples.get(line.name, [])]

    def median(self, line: Line) -> float | None:
        values = self.values(line)
        return statistics.median(values) if values else None


def output_of(command: list[str], extra: dict[str, str]) -> dict[str, float]:
    """Runs a program, and decodes the last line that it prints as JSON. Processes that it started end with it."""
    done = subprocess.run(
        command, capture_output=True, text=True, env=os.environ | extra, timeout=KILL_AFTER_SECONDS, check=False
    )
    if done.returncode != 0 or not done.stdout.strip():
        told = done.stderr.strip().splitlines() or [f"it ended with {done.returncode}"]
        raise RuntimeError(told[-1])
    return {name: float(value) for name, value in json.loads(done.stdout.splitlines()[-1]).items()}


def floor(congestion: str, buffer_kib: int) -> Callable[[list[Operation]], dict[str, float]]:
    def run(operations: list[Operation]) -> dict[str, float]:
        results = {}
        for operation in operations:
            numbers = [str(operation.size_bytes), str(operation.count), congestion, str(buffer_kib)]
            results[operation.name] = output_of([floor_path("net"), operation.kind, *numbers], {})["p50_us"]
        return results

    return run


def parties(congestion: str, buffer_kib: int) -> list[Party]:
    interpreter, missing = environment.python()
    shim, no_shim = environment.preload()
    no_verbs = environment.verbs()
    redis, no_redis = environment.server("redis-server", ("redis-server", "redis-tools"))
    memcached, no_memcached = environment.server("memcached", ("memcached",))
    extra = {
        "LD_PRELOAD": str(shim),
        "PEERS_CONGESTION": congestion,
        "PEERS_REDIS": redis,
        "PEERS_MEMCACHED": memcached,
        "LD_LIBRARY_PATH": environment.library_path(),
        "PYTHONPATH": str(HERE.parents[1]),
    }

    def asking(command: list[str], extra: dict[str, str]) -> Callable[[list[Operation]], dict[str, float]]:
        return lambda operations: output_of([*command, *(operation.name for operation in operations)], extra)

    def peer(name: str, program: str, why_not: str) -> Party:
        return Party(name, asking([str(interpreter), str(HERE / program)], extra), why_not or no_shim)

    tcp = {"WEFT_TCP_CONGESTION": congestion, "WEFT_TRANSPORT": "tcp"}
    weft = asking([sys.executable, "-m", "benches.peers.ask_weft"], tcp)

    def backend(name: str) -> Party:
        chosen = {"NIXL_PLUGIN_DIR": str(NIXL_PLUGINS), "PEERS_NIXL_BACKEND": name, "WEFT_SECRET": SECRET}
        ask = asking([str(interpreter), str(HERE / "ask_nixl.py")], extra | tcp | chosen)
        why_not = "" if (NIXL_PLUGINS / f"libplugin_{name}.so").exists() else "run `make nixl WITH_UCCL=1` first"
        return Party(f"NIXL+{name}", ask, why_not, is_ours=True)

    return [
        Party(FLOOR, floor(congestion, buffer_kib)),
        Party("Weft", weft),
        Party("its cache", asking([sys.executable, "-m", "benches.peers.ask_cache"], tcp), is_ours=True),
        backend("WEFT"),
        backend("UCCL"),
        peer("NIXL", "ask_nixl.py", missing.get("nixl-cu12", "")),
        peer("Mooncake", "ask_mooncake.py", missing.get("mooncake-transfer-engine-non-cuda", "") or no_verbs),
        peer("redis", "ask_redis.py", no_redis),
        peer("memcached", "ask_memcached.py", no_memcached),
    ]


def judge(line: Line, measured_parties: list[Party]) -> tuple[float | None, list[str]]:
    """Weft's ratio to the floor, and the promises that it missed."""
    the_floor, weft, *peers = measured_parties
    ours = weft.median(line)
    if ours is None or the_floor.median(line) is None:
        return None, ["not measured"]
    row = Row(line.name, line.unit, line.bound, the_floor.values(line), weft.values(line))
    missed = [f"{line.bound} of the floor"] if row.kept is False else []
    for peer in peers:
        theirs = peer.median(line)
        if theirs is None or peer.is_ours or line.ahead_of not in ("all", peer.name):
            continue
        if not (ours < theirs if line.unit == "µs" else ours > theirs):
            missed.append(f"behind {peer.name}")
    return row.ratio, missed


def compare(congestion: str, buffer_kib: int) -> dict[str, object]:
    measured_parties = parties(congestion, buffer_kib)
    buffers = f", floor with {buffer_kib} KiB buffers" if buffer_kib else ""
    print(f"\n{congestion}{buffers}, {ROUNDS} rounds; unencrypted, Weft {_CHECKSUMS} checksums", flush=True)
    for number in range(ROUNDS):
        for line in lines():
            with busy_process() if line.busy else nullcontext():
                for party in [*measured_parties[:3] * TURNS, *measured_parties[3:]]:
                    party.sample([line])
        print(f"  round {number + 1} of {ROUNDS}", file=sys.stderr, flush=True)
    print(f"{'':20}{'':6}" + "".join(f"{party.name:>11}" for party in measured_parties) + f"{'ratio':>8}  promised")
    missed_lines = []
    for line in lines():
        values = [party.median(line) for party in measured_parties]
        ratio, missed = judge(line, measured_parties)
        shown = "".join(f"{'-' if value is None else figure(value):>11}" for value in values)
        ratio_shown = "-" if ratio is None else f"{ratio:.2f}"
        promised = " and ".join(filter(None, (line.bound, line.ahead_of and f"ahead of {line.ahead_of}")))
        verdict = ("MISSED: " + ", ".join(missed) if missed else "kept") if promised else ""
        print(f"{line.name:20}{line.unit:>6}{shown}{ratio_shown:>8}  {promised:<24} {verdict}", flush=True)
        missed_lines += [f"{line.name} under {congestion}: {what}" for what in missed] if promised else []
    missed_lines += batch_promise(measured_parties[1], congestion)
    missed_lines += cache_promises({party.name: party for party in measured_parties}, congestion)
    for party in measured_parties:
        if party.why_not:
            print(f"  {party.name} was not measured: {party.why_not}")
        elif party.failures:
            print(f"  {party.name} failed in one turn, which does not count: {party.failures[0]}")
    return {
        "congestion": congestion,
        "missed": missed_lines,
        "parties": {party.name: {"why_not": party.why_not, "p50_us": party.samples} for party in measured_parties},
    }


def batch_promise(weft: Party, congestion: str) -> list[str]:
    """Compares sixteen small reads in one call with Weft's own read of their total size."""
    found = {line.name: weft.values(line) for line in lines()}
    row = Row("sixteen 4 KiB in one call", "GB/s", "≥ 0.75", found["read 64 KiB"], found["read sixteen 4 KiB"])
    return check_promise(row, "a 64 KiB read's rate", congestion)


def cache_promises(named: dict[str, Party], congestion: str) -> list[str]:
    """Compares a cache's reads with the floor and with memcached."""
    by_name, missed = {line.name: line for line in lines()}, []
    for name, other, bound in CACHE_PROMISES:
        line = by_name[name]
        row = Row(f"cache: {name}", line.unit, bound, named[other].values(line), named["its cache"].values(line))
        missed += check_promise(row, other, congestion)
    return missed


def check_promise(row: Row, floor_name: str, congestion: str) -> list[str]:
    """Prints a row if both of its sides were measured. Returns its promise if that was missed."""
    if not row.floor or not row.weft:
        return []
    print(f"{row.name}: {row.ratio:.2f} of {floor_name} (promised {row.bound}) {'kept' if row.kept else 'MISSED'}")
    return [] if row.kept else [f"{row.name} under {congestion}: {row.ratio:.2f} of {floor_name}"]


def main() -> None:
    started = time.time()
    print(f"{platform.processor() or platform.machine()}, {os.cpu_count()} CPUs, Linux {platform.release()}")
    print("CPU memory, loopback TCP, from Python, defaults; µs: less is better, GB/s: more is better")
    wanted = sys.argv[1:] or ["cubic", "bbr"]
    available = Path("/proc/sys/net/ipv4/tcp_available_congestion_control").read_text().split()
    results = []
    for congestion in wanted:
        if congestion not in available:
            print(f"\n{congestion} is not in this kernel ({', '.join(available)}): not compared")
            continue
        results.append(compare(congestion, BBR_BUFFER_KIB if congestion == "bbr" else 0))
    missed = [what for result in results for what in result["missed"]]  # type: ignore[attr-defined]
    end_run("peers.json", {"at": started, "rounds": ROUNDS, "results": results}, missed)


if __name__ == "__main__":
    main()
