"""The dataset cache on eight hosts, in front of S3 and sshfs on a slow link. Everything is counted at the source."""

import json
import os
import shutil
import zlib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from harness import network
from harness.clusters import Host, hosts_on_switch, reply
from harness.datasets.servers import BUCKET, ask, s3_settings, serve_s3, serve_sftp, sshfs, start_worker
from weft.cli.demo.cluster import start_node
from weft.cli.demo.crew import Child

pytestmark = [
    pytest.mark.process,
    pytest.mark.long,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("weed", "sshfs", "socat"))),
        reason="run `make test-datasets` as root",
    ),
]

GIB, HOSTS, SOURCE_MEGABITS = 1 << 30, 8, 400


class Cluster(NamedTuple):
    source: Host
    files: Path
    requests: Path
    mounts: list[Path]
    workers: list[Child]
    checksum: int

    def sent_bytes(self) -> int:
        return self.source.machine.sent_bytes()


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with hosts_on_switch(HOSTS + 1, 10_000) as (url, hosts), ExitStack() as stack:
        address, source = hosts.popitem()
        (files := source.folder / "files").mkdir()
        checksum = 0
        with (files / "large").open("wb") as file:
            for _ in range(GIB >> 24):
                file.write(part := os.urandom(1 << 24))
                checksum = zlib.crc32(part, checksum)
        serve_s3(source, address, files)
        requests = serve_sftp(source)
        network.limit_sending(source.machine, SOURCE_MEGABITS)
        for number, (own, host) in enumerate(hosts.items()):
            start_node(host, f"host{number}", url, 512 << 20, host=own)
        mounts = [stack.enter_context(sshfs(host, address, files)) for host in hosts.values()]
        yield Cluster(
            source,
            files,
            requests,
            mounts,
            [start_worker(host, s3_settings(address)) for host in hosts.values()],
            checksum,
        )


def write_files(folder: Path, count: int, size_bytes: int) -> int:
    """Returns the checksum of an epoch."""
    checksum = 0
    for number in range(count):
        (path := folder / str(number // 1000) / str(number)).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content := os.urandom(size_bytes))
        checksum += zlib.crc32(content)
    return checksum


@pytest.mark.parametrize("kind", ["s3", "sshfs"])
def test_eight_hosts_read_a_gibibyte_that_the_source_sends_once(cluster: Cluster, kind: str) -> None:
    before = cluster.sent_bytes()
    for worker, mount in zip(cluster.workers, cluster.mounts, strict=True):
        url = f"s3://{BUCKET}/large" if kind == "s3" else f"file://{mount}/large"
        worker.say(json.dumps(["epoch", f"weftcache::{url}", {"cache": kind}, 1]))
    samples = [reply(worker) for worker in cluster.workers]
    print(kind, (sent := cluster.sent_bytes() - before) / GIB, "GiB in", max(one["seconds"] for one in samples), "s")
    assert {one["checksum"] for one in samples} == {cluster.checksum}
    assert GIB <= sent <= 1.1 * GIB


def test_second_epoch_over_small_files_requests_nothing(cluster: Cluster) -> None:
    checksum, requests = write_files(cluster.files / "small", 100_000, 3000), []
    for host in (0, 0, 1):
        before = cluster.requests.stat().st_size
        sample = ask(
            cluster.workers[host],
            "epoch",
            f"weftcache::file://{cluster.mounts[host]}/small",
            {"immutable": True},
            4,
            host,
        )
        requests.append(cluster.requests.stat().st_size - before)
        print(sample)
        assert (sample["files"], sample["checksum"]) == (100_000, checksum)
    assert (requests[0] > 0, requests[1:]) == (True, [0, 0])


def test_half_of_a_dataset_hits_and_gives_way_to_another(cluster: Cluster) -> None:
    def hit_rates(name: str, count: int) -> Iterator[float]:
        checksum = write_files(cluster.files / name, count, 64 << 10)
        options: dict[str, Any] = {"immutable": True, "cache": "half"}
        for number in range(5):
            before = cluster.requests.read_bytes().count(b"\nopen ")
            url = f"weftcache::file://{cluster.mounts[number]}/{name}"
            assert ask(cluster.workers[number], "epoch", url, options, 4, number)["checksum"] == checksum
            yield 1 - (cluster.requests.read_bytes().count(b"\nopen ") - before) / count

    cluster.requests.write_bytes(b"")
    assert cluster.source.start("create", "-m", "weft.cli", "cache", "create", "half", "--size", "64MiB").wait(60) == 0
    print(first := list(hit_rates("first", 2048)), second := list(hit_rates("second", 800)))
    assert (first[0], min(first[1:]) >= 0.45, second[-1] >= 0.9) == (0, True, True)
