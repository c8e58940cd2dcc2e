"""What `close` does to the event streams, the descriptors and the later requests of a client."""

import asyncio
import gc
import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import accumulate
from pathlib import Path

import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, Pool
from weft.api.client.client import AsyncClient, Client
from weft.api.client.encryption import PROBE
from weft.api.client.event_stream import EventStream
from weft.api.client.http import SyncHttpxHttp

pytestmark = pytest.mark.process


def open_sockets():
    targets = set()
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            targets.add(str(descriptor.readlink()))
    return {target for target in targets if target.startswith("socket:")}


def test_close_disconnects_a_stream_and_ends_its_iteration(pool):
    before = open_sockets()
    with Client(pool.url) as client:
        events = client.events()
        next(events)
        [connection] = open_sockets() - before
    pool.cluster.region("after-the-close", size=1)
    with pytest.raises(RuntimeError, match="client was closed"):
        next(event for event in events if "after-the-close" in repr(event))
    assert connection not in open_sockets()


@pytest.mark.parametrize("is_connected", [True, False])
async def test_async_close_ends_a_stream_that_another_task_reads(pool: Pool, is_connected: bool) -> None:
    async def follow() -> None:
        started.set()
        async for _ in client.events():
            connected.set()

    before, started, connected = open_sockets(), asyncio.Event(), asyncio.Event()
    async with AsyncClient(pool.url) as client:
        task = asyncio.create_task(follow())
        await (connected if is_connected else started).wait()
    with pytest.raises(RuntimeError, match="client was closed"):
        await asyncio.wait_for(task, DEADLINE_S)
    assert not open_sockets() - before


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_close_in_a_forked_child_leaves_the_parents_stream_connected(pool):
    with closing(SyncHttpxHttp(pool.url)) as http, http.stream(EventStream().request("1"), DEADLINE_S) as answer:
        child = multiprocessing.get_context("fork").Process(target=http.close)
        child.start()
        child.join(DEADLINE_S)
        assert child.exitcode == 0
        pool.cluster.region("after-the-fork", size=1)
        assert any(b"after-the-fork" in received for received in accumulate(answer.parts))


def test_stream_may_begin_after_close(pool):
    with Client(pool.url) as client:
        events = client.events(follow=False)
    assert list(events)


def test_requests_after_close_do_not_disconnect_each_other(pool):
    before, http = open_sockets(), SyncHttpxHttp(pool.url)
    http.close()
    with ThreadPoolExecutor(8) as threads:
        assert set(threads.map(lambda _: http.send(PROBE, DEADLINE_S).status, range(200))) == {200}
    assert not open_sockets() - before


def use_objects(cluster):
    assert cluster.get(cluster.put(b"content", replicas=1)) == b"content"


def use_array(cluster):
    assert cluster.array("kept", (1000,), "i8")[3] == 0


def use_cache(cluster):
    cluster.cache("kept", timeout=DEADLINE_S).write("key", b"content")


@pytest.mark.parametrize("use", [use_objects, use_array, use_cache])
def test_closed_cluster_holds_no_descriptor(own_pool, use):
    def closed_after_use():
        with weft.connect(own_pool.url, secret=own_pool.secret) as cluster:
            use(cluster)
        return cluster

    def count_descriptors():
        return len(list(Path("/proc/self/fd").iterdir()))

    own_pool.lend("a")
    closed = [closed_after_use()]
    gc.collect()
    before = count_descriptors()
    closed += [closed_after_use() for _ in range(10)]
    wait_until(lambda: count_descriptors() <= before, deadline_s=5, describe_failure=lambda: f"{before} were open")
