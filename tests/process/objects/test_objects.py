"""Objects on real nodes: put, fetched, removed, and copied again after nodes or disks fail."""

import io
import mmap
import os
import random
import re
import resource
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy
import pytest

import weft
from harness.waiting import wait_until
from tests.agent.incoming import leftovers_in
from tests.process.object_cluster import DEADLINE_S, OFFLINE_MS, ObjectCluster, object_cluster, sha256_of
from weft.dataplane.object_digests import block_digests
from weft.model.errors import BadArgument, ObjectNotFound, ObjectNotStored, ObjectUnavailable, StoreFull
from weft.model.object import CHUNK_BYTES

pytestmark = pytest.mark.process

MIB = 1 << 20


def content_of(number: int, size_bytes: int) -> bytes:
    return random.Random(number).randbytes(size_bytes)


@pytest.fixture(scope="module")
def one_node() -> Iterator[ObjectCluster]:
    """One node, for tests that neither end it nor count its objects."""
    with object_cluster("a") as nodes:
        yield nodes


@pytest.fixture(scope="module")
def two_nodes() -> Iterator[ObjectCluster]:
    """Two nodes, for tests that neither end them nor count their objects."""
    with object_cluster("a", "b") as nodes:
        yield nodes


def test_file_roundtrip_with_two_replicas(two_nodes: ObjectCluster, tmp_path: Path) -> None:
    content = content_of(1, 2 * CHUNK_BYTES + 12_345)
    source, target = tmp_path / "source", tmp_path / "target"
    source.write_bytes(content)
    object_hash = two_nodes.cluster.put(source, replicas=2)
    assert object_hash == sha256_of(source)
    assert two_nodes.holders(object_hash) == ["a", "b"]
    for name in "ab":
        assert sha256_of(two_nodes.file_of(name, object_hash)) == object_hash

    assert two_nodes.cluster.get(object_hash, target) == len(content)
    assert target.read_bytes() == content
    assert [path.name for path in tmp_path.iterdir() if path.name.startswith(".")] == []
    buffer = bytearray(len(content) + 10)
    assert two_nodes.cluster.get(object_hash, buffer) == len(content)
    assert buffer[: len(content)] == content

    # An empty object, and the same content again.
    assert two_nodes.cluster.get(two_nodes.cluster.put(b"", replicas=2)) == b""
    assert two_nodes.cluster.put(source) == object_hash
    with pytest.raises(ObjectNotFound):
        two_nodes.cluster.get("0" * 64)


@pytest.mark.parametrize("count", [40, pytest.param(200, marks=pytest.mark.long)])
def test_replication_heals_after_two_node_failures(capsys: pytest.CaptureFixture[str], count: int) -> None:
    with object_cluster("a", "b", "c", "d", "e", offline_ms=OFFLINE_MS) as cluster:
        many = [content_of(number, 2_000 + 37 * number) for number in range(count)]
        with ThreadPoolExecutor(8) as threads:
            contents = dict(zip(threads.map(cluster.cluster.put, many), many, strict=True))
        assert all(len(cluster.holders(one)) == 3 for one in contents)

        cluster.kill("a", "b")
        killed_at = time.monotonic()
        wait_until(lambda: all({"a", "b"}.isdisjoint(holders) for holders in cluster.all_holders()))
        noticed_at = time.monotonic()
        wait_until(lambda: cluster.all_holders() == [["c", "d", "e"]] * count)
        healed_at = time.monotonic()

        for object_hash, content in contents.items():
            for name in "cde":
                assert cluster.file_of(name, object_hash).read_bytes() == content
            assert cluster.cluster.get(object_hash) == content
        listed = cluster.cluster.ask(cluster.cluster.coordinator.objects())
        assert (listed.total, listed.under_replicated, listed.absent, listed.healing) == (count, 0, 0, 0)
    with capsys.disabled():
        print(
            f"\n  {count} objects back at 3 copies {healed_at - killed_at:.1f} s after two of five nodes were killed: "
            f"{noticed_at - killed_at:.1f} s to give them up, {healed_at - noticed_at:.1f} s to copy"
        )


def test_scrubbing_repairs_corrupt_copy() -> None:
    with object_cluster("a", "b", "c", flags=("--scrub-every-ms", "100", "--scrub-rate", "1GiB")) as cluster:
        object_hash = cluster.cluster.put(content_of(7, 100_000))
        wait_until(lambda: cluster.is_at_rest(object_hash))
        spoilt = cluster.file_of("b", object_hash)
        good = spoilt.read_bytes()
        with spoilt.open("r+b") as file:
            file.seek(50_000)
            file.write(bytes([good[50_000] ^ 1]))

        cluster.nodes["b"].line_with(f"the copy of object {object_hash} is corrupt", DEADLINE_S)

        wait_until(lambda: cluster.content_of("b", object_hash) == good)
        wait_until(lambda: cluster.holders(object_hash) == ["a", "b", "c"])


def test_node_without_file_descriptors_keeps_copies() -> None:
    with object_cluster("a", "b", flags=("--scrub-every-ms", "100", "--scrub-rate", "1GiB")) as cluster:
        object_hash = cluster.cluster.put(b"healthy", replicas=2)
        wait_until(lambda: cluster.holders(object_hash) == ["a", "b"])
        short = cluster.nodes["b"]
        before = resource.prlimit(short.process.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(short.process.pid, resource.RLIMIT_NOFILE, (3, before[1]))

        short.line_with(f"object {object_hash} could not be verified", DEADLINE_S)
        # This ends the node's connection, and it has no descriptor for a new one.
        coordinator = cluster.crew._children[0]
        os.kill(coordinator.process.pid, signal.SIGSTOP)
        short.line_with("cannot open a connection", DEADLINE_S)
        os.kill(coordinator.process.pid, signal.SIGCONT)
        assert short.process.poll() is None
        resource.prlimit(short.process.pid, resource.RLIMIT_NOFILE, before)

        wait_until(lambda: cluster.holders(object_hash) == ["a", "b"])
        assert cluster.content_of("b", object_hash) == b"healthy"
        assert not any("is corrupt" in line or "is missing" in line for line in short.lines)


def test_scrubbing_restores_deleted_file() -> None:
    with object_cluster("a", "b", flags=("--scrub-every-ms", "100", "--scrub-rate", "1GiB")) as cluster:
        object_hash = cluster.cluster.put(b"here today", replicas=2)
        cluster.file_of("a", object_hash).unlink()
        wait_until(lambda: cluster.content_of("a", object_hash) == b"here today")


def test_put_survives_node_failure() -> None:
    content = content_of(3, 2 * CHUNK_BYTES + 1_000)
    with object_cluster("a", "b", "c", "d", offline_ms=OFFLINE_MS) as cluster:
        cluster.cluster.put(b"warm", replicas=4)
        incoming = [cluster.store_of(name) / "incoming" for name in "abcd"]
        killed: list[str] = []
        lock = threading.Lock()

        def kill_receiving_node(done_bytes: int, total_bytes: int) -> None:
            """Each sender calls this before it sends a chunk."""
            with lock:
                for folder in incoming:
                    if not killed and any(path.stat().st_size >= CHUNK_BYTES for path in folder.iterdir()):
                        killed.append(folder.parent.name)
                        cluster.kill(folder.parent.name)

        object_hash = cluster.cluster.objects.put(content, 3, progress=kill_receiving_node).object_hash
        (dead,) = killed

        wait_until(lambda: dead not in cluster.holders(object_hash) and len(cluster.holders(object_hash)) == 3)
        assert cluster.cluster.get(object_hash) == content
        for name in cluster.holders(object_hash):
            assert sha256_of(cluster.file_of(name, object_hash)) == object_hash
        # A restarted node deletes partial uploads.
        cluster.start(dead)
        assert leftovers_in(cluster.store_of(dead)) == []


def test_put_fails_without_majority() -> None:
    with object_cluster("a", "b", "c", offline_ms=OFFLINE_MS) as cluster:
        cluster.kill("b", "c")
        wait_until(lambda: cluster.cluster.ask(cluster.cluster.coordinator.objects(limit=1)).stores == 1)

        with pytest.raises(ObjectNotStored) as refused:
            cluster.cluster.put(b"three times", replicas=3)

        assert refused.value.nodes == ["a"]
        assert refused.value.reasons.keys() == {"b", "c"}
        assert "weft object remove" in str(refused.value)
        assert cluster.cluster.get(cluster.cluster.put(b"once", replicas=1)) == b"once"
        cluster.start("b")
        assert cluster.cluster.get(cluster.cluster.put(b"three times", replicas=3)) == b"three times"


def test_single_node_stores_one_of_three_copies(one_node: ObjectCluster, tmp_path: Path) -> None:
    source = tmp_path / "file"
    source.write_bytes(b"wanted three times")
    stored = one_node.cluster.objects.put(source, 3)
    assert (stored.nodes, stored.wanted, stored.reasons) == (("a",), 3, {})
    put = one_node.command("put", str(source))
    assert put.returncode == 0
    assert b"1 of 3 copies are stored" in put.stderr


def test_get_skips_replica_with_wrong_content(two_nodes: ObjectCluster) -> None:
    content = content_of(5, CHUNK_BYTES + 1_000)
    object_hash = two_nodes.cluster.put(content, replicas=2)
    # The chunk hashes match the wrong bytes, so only the object's own hash reveals them.
    wrong = bytearray(content)
    wrong[CHUNK_BYTES + 5] ^= 1
    two_nodes.file_of("a", object_hash).write_bytes(wrong)
    sums = two_nodes.file_of("a", object_hash).with_name(object_hash + ".chunks")
    sums.write_bytes(block_digests(memoryview(wrong)))

    # Holders are asked in random order; in twelve reads the corrupt one is almost certainly asked first once.
    for _ in range(12):
        assert two_nodes.cluster.get(object_hash) == content

    wait_until(lambda: two_nodes.content_of("a", object_hash) == content)
    wait_until(lambda: two_nodes.holders(object_hash) == ["a", "b"])


def test_excess_copies_are_deleted_when_node_returns() -> None:
    with object_cluster("a", "b", "c", "d", offline_ms=OFFLINE_MS) as cluster:
        hashes = [cluster.cluster.put(content_of(n, 5_000)) for n in range(20)]
        cluster.kill("a")
        wait_until(lambda: cluster.all_holders() == [["b", "c", "d"]] * len(hashes))

        cluster.start("a")

        wait_until(lambda: all(len(holders) == 3 for holders in cluster.all_holders()))
        for object_hash in hashes:
            held = [name for name in "abcd" if cluster.file_of(name, object_hash).exists()]
            assert held == cluster.holders(object_hash)


def test_objects_survive_restart_of_all_processes() -> None:
    with object_cluster("a", "b", "c") as cluster:
        contents = {cluster.cluster.put(content): content for content in (content_of(n, 3_000) for n in range(10))}
        cluster.kill_coordinator()
        for name in "abc":
            cluster.kill(name)
            cluster.start(name)
        wait_until(lambda: all(cluster.holders(one) == ["a", "b", "c"] for one in contents))
        for object_hash, content in contents.items():
            assert cluster.cluster.get(object_hash) == content


def test_object_on_offline_node_is_unavailable() -> None:
    with object_cluster("a", "b", offline_ms=OFFLINE_MS) as cluster:
        cluster.cluster.put(b"elsewhere", replicas=2)
        object_hash = cluster.cluster.put(b"only here", replicas=1)
        (holder,) = cluster.holders(object_hash)
        cluster.kill(holder)
        absent = wait_until(lambda: cluster.cluster.ask(cluster.cluster.coordinator.objects(absent=True)).objects)
        assert [(one.hash, one.replicas, one.offline) for one in absent] == [(object_hash, [], [holder])]
        assert cluster.cluster.ask(cluster.cluster.coordinator.objects()).healing == 0
        with pytest.raises(ObjectUnavailable):
            cluster.cluster.get(object_hash)

        cluster.start(holder)
        wait_until(lambda: cluster.holders(object_hash) == [holder])
        assert cluster.cluster.get(object_hash) == b"only here"


def test_full_store_rejects_put() -> None:
    with object_cluster("a", "b", flags=("--store-capacity", "1MiB")) as cluster:
        kept = cluster.cluster.put(content_of(1, 700_000), replicas=2)
        with pytest.raises(ObjectNotStored) as refused:
            cluster.cluster.put(content_of(2, 700_000), replicas=2)
        assert refused.value.reasons.keys() == {"a", "b"}
        assert re.search("is on 0 of 2 nodes: a: it has [0-9]+ bytes free", str(refused.value))
        assert StoreFull.code == "STORE_FULL"
        assert cluster.cluster.get(kept) == content_of(1, 700_000)
        assert [leftovers_in(cluster.store_of(name)) for name in "ab"] == [[], []]


def test_file_that_changes_during_put_is_not_blamed_on_nodes(two_nodes: ObjectCluster, tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.write_bytes(content_of(11, CHUNK_BYTES + 1_000))

    def change(done_bytes: int, total_bytes: int) -> None:
        with source.open("r+b") as file:
            file.seek(CHUNK_BYTES)
            file.write(b"changed")

    with pytest.raises(BadArgument, match="the content changed during the put"):
        two_nodes.cluster.objects.put(source, 1, progress=change)


def test_many_concurrent_readers_are_served(one_node: ObjectCluster) -> None:
    content = content_of(9, 2 * MIB)
    object_hash = one_node.cluster.put(content, replicas=1)
    results: list[bool] = []

    def read() -> None:
        with weft.connect(one_node.url, secret=one_node.cluster.secret) as reader:
            results.append(reader.get(object_hash) == content)

    readers = [threading.Thread(target=read) for _ in range(24)]
    for reader in readers:
        reader.start()
    for reader in readers:
        reader.join(DEADLINE_S)
    assert results == [True] * 24


def test_put_and_get_accept_files_pipes_and_buffers(one_node: ObjectCluster, tmp_path: Path) -> None:
    content = content_of(3, 200_000)
    cluster = one_node.cluster
    name = cluster.put(content, replicas=1)

    read_end, write_end = os.pipe()
    feeder = threading.Thread(target=lambda: Path(f"/dev/fd/{write_end}").write_bytes(content) and os.close(write_end))
    feeder.start()
    assert cluster.put(f"/dev/fd/{read_end}", replicas=1) == name
    feeder.join(DEADLINE_S)
    os.close(read_end)
    assert cluster.put(numpy.frombuffer(content, "u1"), replicas=1) == name
    assert cluster.put(io.BytesIO(content), replicas=1) == name

    for into in (numpy.zeros(len(content), "u1"), bytearray(len(content)), mmap.mmap(-1, len(content))):
        assert cluster.get(name, into) == len(content)
        assert bytes(into) == content
    with pytest.raises(BadArgument, match="has 200000 bytes"):
        cluster.get(name, mmap.mmap(-1, 10))

    target, link, pipe = tmp_path / "target", tmp_path / "link", tmp_path / "pipe"
    target.write_bytes(b"old")
    target.chmod(0o640)
    link.symlink_to(target)
    cluster.get(name, link)
    assert link.is_symlink()
    assert target.read_bytes() == content
    assert target.stat().st_mode & 0o777 == 0o640
    os.mkfifo(pipe)
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(pipe.read_bytes)
        cluster.get(name, pipe)
        assert reading.result(DEADLINE_S) == content
    assert pipe.is_fifo()
    cluster.get(name, tmp_path / "new")
    umask = os.umask(0)
    os.umask(umask)
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o666 & ~umask


def test_get_fails_when_stdout_cannot_be_written(one_node: ObjectCluster, tmp_path: Path) -> None:
    content = content_of(4, 300_000)
    name = one_node.cluster.put(content, replicas=1)
    command = [sys.executable, "-u", "-m", "weft.cli", "get", name]
    environment = {**os.environ, "WEFT_SECRET": one_node.cluster.secret.decode(), "WEFT_COORDINATOR": one_node.url}
    full = (
        "import os, resource, sys; resource.setrlimit(resource.RLIMIT_FSIZE, (100_000,) * 2); "
        "os.execv(sys.argv[1], sys.argv[1:])"
    )
    with (tmp_path / "out").open("wb") as out:
        done = subprocess.run(
            [sys.executable, "-c", full, *command],
            env=environment,
            stdout=out,
            stderr=subprocess.PIPE,
            timeout=DEADLINE_S,
            check=False,
        )
    assert done.returncode == 1
    assert b"cannot be written: File too large" in done.stderr
    assert b"Traceback" not in done.stderr


def test_object_commands(two_nodes: ObjectCluster, tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    source.write_bytes(b"from the command line")

    def weft_command(*arguments: str, status: int = 0) -> bytes:
        done = two_nodes.command(*arguments)
        assert done.returncode == status, done.stderr.decode()
        return done.stdout if status == 0 else done.stderr

    object_hash = weft_command("put", str(source), "--replicas", "2").decode().strip()
    assert object_hash == sha256_of(source)
    assert weft_command("get", object_hash) == source.read_bytes()
    weft_command("object", "get", object_hash, "-o", str(target))
    assert target.read_bytes() == source.read_bytes()
    assert weft_command("object", "locate", object_hash).decode().split() == ["a", "b"]
    assert object_hash[:16] in weft_command("object", "list").decode()
    listed = weft_command("object", "list", "--json").decode()
    assert object_hash in listed
    assert "no such objects" in weft_command("object", "list", "--under-replicated").decode()
    assert f"removed {object_hash}" in weft_command("object", "remove", object_hash).decode()
    assert b"it was removed" in weft_command("object", "remove", "0" * 64, status=1)
    assert b"it was never put" in weft_command("get", "0" * 64, status=1)
    assert b"cannot be read" in weft_command("put", str(tmp_path / "nothing"), status=1)


def test_removal_reaches_node_that_left_on_sigterm() -> None:
    with object_cluster("a", "b", "c", offline_ms=OFFLINE_MS) as cluster:
        removed = cluster.cluster.put(b"removed" * 1_000, replicas=3)
        wait_until(lambda: cluster.holders(removed) == ["a", "b", "c"])
        cluster.nodes.pop("c").end()
        wait_until(lambda: cluster.holders(removed) == ["a", "b"])

        cluster.cluster.objects.remove(removed)

        wait_until(lambda: not any(cluster.content_of(name, removed) for name in "ab"))
        assert cluster.content_of("c", removed) == b"removed" * 1_000, "the stopped node deleted its copy"
        cluster.start("c")
        wait_until(lambda: cluster.content_of("c", removed) is None)
        wait_until(lambda: cluster.cluster.ask(cluster.cluster.coordinator.objects(limit=1)).deleting == 0)


def test_removal_reaches_killed_node_after_restart() -> None:
    with object_cluster("a", "b", offline_ms=OFFLINE_MS) as cluster:
        kept, removed = (cluster.cluster.put(content, replicas=2) for content in (b"kept", b"removed" * 1_000))
        for object_hash in (kept, removed):
            wait_until(lambda: cluster.holders(object_hash) == ["a", "b"])  # noqa: B023 — settled at once.
        cluster.kill("b")
        wait_until(lambda: cluster.holders(removed) == ["a"])

        cluster.cluster.objects.remove(removed)

        with pytest.raises(ObjectNotFound):
            cluster.cluster.get(removed)
        wait_until(lambda: cluster.content_of("a", removed) is None)
        assert cluster.content_of("b", removed) == b"removed" * 1_000, "the stopped node deleted its copy"
        cluster.start("b")
        wait_until(lambda: cluster.content_of("b", removed) is None)
        for name in ("a", "b"):
            assert cluster.content_of(name, kept) == b"kept"
        assert cluster.cluster.get(kept) == b"kept"
        again = cluster.cluster.put(b"removed" * 1_000, replicas=2)
        assert again == removed
        assert cluster.cluster.get(again) == b"removed" * 1_000
