"""Lenders on this machine: a borrower maps their memory and reads it directly, until its right to do so ends."""

import contextlib
import gc
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import weft
from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of, first_offset_at, stopped
from weft.client.regions.attachment import Attachment
from weft.dataplane.endpoint import Advert, Peer
from weft.model.errors import PageUnavailable, RegionNotFound, TimedOut, WeftError

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def collect_garbage() -> None:
    """An array that an earlier test left in a reference cycle keeps its extent mapped."""
    gc.collect()


def mapped_extents() -> set[str]:
    """The inodes of the lenders' extents that this process has mapped for reading."""
    lines = Path("/proc/self/maps").read_text().splitlines()
    return {line.split()[4] for line in lines if "r--s" in line and "(deleted)" in line}


def read_repeatedly(memory: Attachment, content: bytes, offset: int) -> None:
    """Read page after page of one lender's stripe for up to five seconds, and check the content."""
    for at in range(offset, offset // (2 * MIB) * 2 * MIB + 2 * MIB, 4096):
        assert memory.read(at, 4096) == content[at : at + 4096]
        time.sleep(0.01)


def test_local_pages_are_read_from_shared_memory(pool: Pool) -> None:
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    with region.attach("read") as memory:
        assert memory.stats().shared_bytes == len(content)
        assert bytes(memory.buffer) == content == memory.read(0, len(content))
        stats = memory.stats()
        assert (stats.remote_faults, stats.resident_bytes) == (0, 0), "pages were copied"
        with region.attach("private") as own:
            assert bytes(own.buffer) == content
            # memcpy may go backwards after it touched the first page, which then comes again with the last batch.
            counters = own.stats().counters
            assert counters["near_read_bytes"] == len(content) + 4096 * counters["pages_present"]
    assert not mapped_extents()


def test_small_array_is_mapped_until_it_is_deleted(pool: Pool) -> None:
    kept = pool.cluster.array("kept", data=[5], replicas=2)
    with weft.connect(pool.url, secret=pool.secret) as other:
        x = pool.cluster.array("x", data=[1, 2], replicas=2).seal()
        reader = other.array("x")
        # The first read only borrows a connection.
        assert [reader[0], reader[1]] == [1, 2]
        with stopped(pool, "a"), stopped(pool, "b"):
            assert reader[1] == 2
        x.delete()
        pool.cluster.array("next", data=[7, 7], replicas=2)
        with pytest.raises(RegionNotFound):
            reader[1]
    assert kept[0] == 5


OTHER_USER = """
import os, pathlib, sys, weft
cluster = weft.connect(sys.argv[1], secret=sys.argv[2])
cluster.array("first")[0]
os.setuid(int(sys.argv[3]))
slabs = lambda: pathlib.Path("/proc/self/maps").read_text().count("weft-extents")
with weft.connect(sys.argv[1], secret=sys.argv[2]) as cluster:
    before, x = slabs(), cluster.array("x")
    print("read", x[0], slabs() > before, flush=True)
"""


@pytest.mark.skipif(os.getuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize("user", [0, 65534])
def test_only_the_lenders_user_maps_small_arrays(pool: Pool, user: int) -> None:
    pool.cluster.array("first", (1 << 20,), "i8")
    pool.cluster.array("x", data=[3])
    reader = pool.crew.start("reader", "-c", OTHER_USER, pool.url, pool.secret, str(user))
    assert reader.line_with("read ", DEADLINE_S).split() == ["read", "3", str(user == 0)]


def test_detached_reader_keeps_the_sealed_content(pool: Pool) -> None:
    old, new = content_of(8 * MIB, "old"), content_of(4 * MIB, "new")
    region = pool.filled("sealed", old)
    with region.attach("read") as reader:
        view = reader.buffer
        assert reader.stats().shared_bytes == len(old)
        pool.command("region", "detach", "sealed")
        with region.unseal().attach("exclusive") as writer:
            writer.write(0, new)
        assert bytes(view) == old
        del view
    with region.seal().attach("read") as reader:
        assert (reader.stats().shared_bytes, bytes(reader.buffer)) == (len(old), new + old[len(new) :])


def test_extents_are_not_copied_once_their_readers_have_detached(pool: Pool) -> None:
    region = pool.filled("sealed", content_of(8 * MIB))
    with region.attach("read"):
        before = mapped_extents()
    with region.unseal().attach("exclusive") as writer:
        writer.write(0, bytes(8 * MIB))
    with region.seal().attach("read"):
        assert mapped_extents() == before


def test_region_restricted_to_tcp_maps_nothing(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    content = content_of(4 * MIB)
    region = pool.filled("sealed", content)
    with region.attach("read") as memory:
        assert bytes(memory.buffer) == content
        assert memory.stats().counters.get("near_read_bytes", 0) == 0
        assert not mapped_extents()


def test_flushed_writes_are_visible_in_mapping(pool: Pool) -> None:
    region = pool.cluster.region("written", size=4 * MIB)
    for value in (1, 2, 3):
        with region.attach("exclusive") as memory:
            assert memory.read(MIB, 3) == bytes([value - 1] * 3), "the last flushed value was not read"
            memory.write(MIB, bytes([value] * 8192))
            memory.flush()
    region.seal()
    with region.attach("read") as memory:
        assert memory.read(MIB, 8192) == bytes([3] * 8192)
        assert memory.read(0, 4096) == bytes(4096)


def test_readers_keep_memory_of_killed_local_lender(pool: Pool) -> None:
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    with region.attach("read") as memory:
        pool.nodes["b"].child.kill()
        assert bytes(memory.buffer) == content
    with pytest.raises(WeftError):
        region.attach("read")


def test_killed_local_lender_never_reads_as_zeros(pool: Pool) -> None:
    content = content_of(8 * MIB)
    region = pool.filled("sealed", content)
    lost, kept = first_offset_at(region, "b"), first_offset_at(region, "a")
    with region.attach("private", fault_timeout=2) as memory:
        assert memory.read(lost, 4096) == content[lost : lost + 4096]
        assert memory.stats().counters["near_extents"] > 0
        pool.nodes["b"].child.kill()
        end = time.monotonic() + DEADLINE_S
        # Reads give the right bytes until the death is noticed, then fail. Each read takes a new page,
        # because pages once read stay local.
        with pytest.raises(PageUnavailable):
            read_repeatedly(memory, content, lost + 4096)
        assert memory.read(kept, 4096) == content[kept : kept + 4096]
        while len(mapped_extents()) > 1:
            assert time.monotonic() < end, "memory of a dead lender stays mapped"
            time.sleep(0.01)
    assert not mapped_extents()


@contextlib.contextmanager
def connect_to_extent(pool: Pool, node_id: str) -> Iterator[tuple[Peer, Advert]]:
    """Connect to a node, and return the right to its extent of a new region."""
    cluster, coordinator = pool.cluster, pool.cluster.coordinator
    region = cluster.region("reached", size=8 * MIB)
    opened = cluster.ask(coordinator.attach(region.name, "exclusive", cluster.holder))
    [extent] = [
        extent
        for band in opened.region.layout.bands
        for extent in band.extents
        if extent.replicas[0].node_id == node_id
    ]
    incarnation, size_bytes = int(extent.replicas[0].incarnation, 16), extent.stripes * 2 * MIB
    right = Advert.of_extent(opened.region.region_id, extent.index, incarnation, size_bytes, opened.grant)
    with cluster.connector().connect(node_id) as peer:
        yield peer, right


def test_stopped_local_peer_is_readable_and_writes_time_out(
    pool: Pool,
) -> None:
    content, seen = content_of(MIB), bytearray(MIB)
    with connect_to_extent(pool, "b") as (peer, right):
        peer.write_now(right, content)
        peer.read_now(right, seen)
        assert seen == content
        with stopped(pool, "b"):
            # Reads come from shared memory, without the peer.
            peer.read_now(right, memoryview(seen)[: MIB // 2], offset=MIB // 2, timeout=1)
            assert seen[: MIB // 2] == content[MIB // 2 :]
            began = time.monotonic()
            with pytest.raises(TimedOut):
                peer.write_now(right, bytes(MIB), timeout=0.5)
            assert time.monotonic() - began < 10.0
        peer.write_now(right, content[::-1])
        peer.read_now(right, seen)
        assert seen == content[::-1], "a write that timed out landed after a later one"


def test_killed_local_peer_never_reads_as_zeros(pool: Pool) -> None:
    content, seen = content_of(MIB), bytearray(MIB)
    with connect_to_extent(pool, "b") as (peer, right):
        peer.write_now(right, content)
        pool.nodes["b"].child.kill()
        end = time.monotonic() + 5
        # Reads give the right bytes until the death is noticed, then fail.
        with contextlib.suppress(WeftError):
            while time.monotonic() < end:
                seen[:] = bytes(MIB)
                peer.read_now(right, seen, timeout=2)
                assert seen == content
        assert time.monotonic() < end
        while mapped_extents():
            assert time.monotonic() < end, "memory of a dead peer stays mapped"
            time.sleep(0.01)


ISOLATED = """
import os, sys, weft
from weft.dataplane.endpoint import Endpoint
os.setuid(65534)
# From here on no other process can inspect this one, not even one of the same user.
endpoint = Endpoint.listen(secret=b"tests", name=sys.argv[1])
if sys.argv[1] == "owner":
    memory = endpoint.allocate(8192)
    memory[:5] = b"hello"
    print("owner", endpoint.metadata.hex(), endpoint.register(memory).advertise().encode().hex(), flush=True)
    sys.stdin.read()
else:
    peer, into = endpoint.connect(bytes.fromhex(sys.argv[2])), bytearray(5)
    peer.read_now(weft.Advert(bytes.fromhex(sys.argv[3])), into)
    print("read", into.decode(), "by", endpoint.status().peers[0].transport, flush=True)
"""


@pytest.mark.skipif(os.getuid() != 0, reason="only root can become another user")
def test_isolated_processes_fall_back_to_tcp(pool: Pool) -> None:
    owner = pool.crew.start("owner", "-c", ISOLATED, "owner")
    _, metadata, advert = owner.line_with("owner ", DEADLINE_S).split()
    other = pool.crew.start("other", "-c", ISOLATED, "other", metadata, advert)
    assert other.line_with("read", DEADLINE_S).strip() == "read hello by tcp"
