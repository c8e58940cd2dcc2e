"""`make bench-datasets`: epochs over S3 behind a 20 ms round trip, sequential reads, and a mount's memory. Needs root.

`WEFT_BENCH_DATASET_PARTS` selects of `epochs`, `scan` and `memory`.
"""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

from benches.rounds import ROUNDS, Row, end_run, heading, in_turn, selected, shown
from harness import network
from harness.clusters import DEADLINE_S, ENCRYPTED, Cluster, Host
from harness.datasets.servers import BUCKET, ask, entered, s3_settings, serve_s3, start_worker

_FILES, _FILE_BYTES, _THREADS, _ROUND_TRIP_MS = 200, 100_000, 4, 20
_SCANNED_MIB, _MANY_FILES = 512, 1_000_000
_SETTLED_S = 2.5
# Debian's rclone refuses to start with this variable.
_RCLONE = ("env", "--unset=AWS_CA_BUNDLE", "rclone", "mount", "--quiet", "--read-only")


@contextmanager
def mounted(host: Host, *command: str) -> Iterator[tuple[str, int]]:
    """Run a command that mounts on its last argument. Yields that folder and the process's id."""
    (folder := host.folder / "mounted").mkdir(exist_ok=True)
    command = (*command, str(folder))
    environment = {**host._environment, **host.settings}  # noqa: SLF001
    with subprocess.Popen(entered(host, *command), env=environment, stdout=subprocess.DEVNULL) as process:
        try:
            deadline_s = time.monotonic() + DEADLINE_S
            while not folder.is_mount():
                if process.poll() is not None or time.monotonic() > deadline_s:
                    raise SystemExit(f"{command[0]} has not mounted {folder}")
                time.sleep(0.05)
            yield str(folder), process.pid
        finally:
            process.terminate()


def weft_mount(source: object, *options: str) -> tuple[str, ...]:
    return sys.executable, "-m", "weft.cli", "mount", "--source", str(source), *options


def epochs() -> list[Row]:
    heading(
        f"an epoch of {_FILES} files of {_FILE_BYTES:,} B, {_THREADS} threads (floor: s3fs, {_ROUND_TRIP_MS} ms away)"
    )
    rows: dict[str, Row] = {}
    with (
        network.link(_ROUND_TRIP_MS / 2),
        Host({}, network.LENDER) as server,
        Cluster(ENCRYPTED, 2, 512, network.BORROWER) as host,
    ):
        (files := server.folder / "files").mkdir()
        for number in range(_FILES):
            (files / str(number)).write_bytes(os.urandom(_FILE_BYTES))
        serve_s3(server, network.LENDER.address, files)
        host.settings |= s3_settings(network.LENDER.address)
        worker, url = start_worker(host), f"s3://{BUCKET}"

        def measure(name: str, url: str, options: dict[str, object], bounds: tuple[str, str] = ("", "")) -> None:
            # A process in a network namespace sees only the mounts from before its start.
            reader = worker if "://" in url else start_worker(host)
            for kind, bound in zip(("cold", "warm"), bounds, strict=True):
                sample = ask(reader, "epoch", url, options, _THREADS)
                if sample["checksum"] != direct["checksum"]:
                    raise SystemExit(f"{name} has read other bytes than the source has")
                row = rows.setdefault(f"{name}, {kind}", Row(f"{name}, {kind}", "s", bound))
                row.floor.append(direct["seconds"])
                row.weft.append(sample["seconds"])
            if reader is not worker:
                reader.end()

        for number in range(ROUNDS):
            direct, bounds = ask(worker, "epoch", url, {}, _THREADS), ("≤ 1.10", "≤ 0.10")
            measure("weftcache, immutable", f"weftcache::{url}", {"immutable": True, "cache": f"a{number}"}, bounds)
            measure("weftcache", f"weftcache::{url}", {"cache": f"b{number}"})
            measure("simplecache", f"simplecache::{url}", {"cache_storage": str(host.folder / f"simple{number}")})
            with mounted(host, *weft_mount(url, "--immutable", "--cache", f"c{number}")) as (folder, _):
                measure("weft mount, immutable", folder, {}, bounds)
            remote = ("--s3-env-auth", "--s3-provider=Other", f"--s3-endpoint={host.settings['AWS_ENDPOINT_URL']}")
            cache = ("--vfs-cache-mode=full", f"--cache-dir={host.folder / f'rclone{number}'}", "--use-server-modtime")
            with mounted(host, *_RCLONE, *remote, *cache, f":s3:{BUCKET}") as (
                folder,
                _,
            ):
                measure("rclone", folder, {})
    return shown(*rows.values())


def scan() -> list[Row]:
    heading(f"a warm sequential read of {_SCANNED_MIB} MiB (encrypted, 2 lenders; floor: Cache.get)")
    with Cluster(ENCRYPTED, 2, 2 * _SCANNED_MIB) as host:
        (source := host.folder / "source").mkdir()
        (source / "file").write_bytes(os.urandom(1 << 20) * _SCANNED_MIB)
        time.sleep(_SETTLED_S)
        worker = start_worker(host)
        with mounted(host, *weft_mount(source, "--immutable")) as (folder, _):
            ways = {
                "weftcache": (f"weftcache::file://{source}/file", {"immutable": True}),
                "weft mount": (f"{folder}/file", {}),
            }
            ask(worker, "scan", *ways["weftcache"])
            return in_turn(
                {name: Row(name, "GB/s", bound) for name, bound in zip(ways, ("≥ 0.80", "≥ 0.50"), strict=True)},
                lambda: dict.fromkeys(ways, ask(worker, "scan_cache", _SCANNED_MIB)["rate"]),
                lambda: {name: ask(worker, "scan", *way)["rate"] for name, way in ways.items()},
            )


def memory() -> list[Row]:
    def resident_bytes(pid: int) -> int:
        return int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0]) << 10

    heading(f"a mount's memory after a stat of each of {_MANY_FILES:,} files (floor: the promised size)")
    with Cluster(ENCRYPTED, 1, 512) as host:
        for number in range(_MANY_FILES):
            folder = host.folder / f"source/train/n{number // 1000:08}"
            folder.mkdir(parents=True, exist_ok=True) if number % 1000 == 0 else None
            (folder / f"{folder.name}_{number % 1000}.JPEG").touch()
        with mounted(host, *weft_mount(host.folder / "source", "--immutable")) as (shown_folder, pid):
            before = resident_bytes(pid)
            count = ask(start_worker(host), "stat_all", shown_folder)["files"]
            return shown(Row("per file", "bytes", "≤ 1.00", [300], [(resident_bytes(pid) - before) / count]))


def main() -> None:
    parts = {"epochs": epochs, "scan": scan, "memory": memory}
    rows = [row for name in selected("WEFT_BENCH_DATASET_PARTS", parts) for row in parts[name]()]
    end_run("datasets.json", {"rows": list(map(asdict, rows))}, [row.name for row in rows if row.kept is False])


if __name__ == "__main__":
    main()
