"""Waiting for transfers: it releases the GIL, ends by its deadline, works in event loops, and starts no threads."""

import asyncio
import contextlib
import gc
import inspect
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from weft.dataplane.endpoint import Advert, Endpoint, Peer
from weft.dataplane.transfer import Transfer
from weft.model.errors import Cancelled, Closed, TimedOut

SECRET = b"the secret of these tests"


class Pair:
    """Two connected endpoints."""

    def __init__(self) -> None:
        self.owner = Endpoint.listen(secret=SECRET, name="owner", transport="tcp")
        self.other = Endpoint.listen(secret=SECRET, name="other", transport="tcp")
        self.to_owner: Peer = self.other.connect(self.owner.metadata)
        back = self.owner.accept(timeout=2)
        assert back is not None
        self.to_other: Peer = back


@pytest.fixture
def pair() -> Iterator[Pair]:
    made = Pair()
    yield made
    made.other.close()
    made.owner.close()


def run_beside_counter(waiting: Callable[[], object]) -> tuple[int, float]:
    """Return how often another thread ran while this one waited, and the duration in seconds."""
    turns, stop, ready = 0, threading.Event(), threading.Event()

    def count() -> None:
        nonlocal turns
        ready.set()
        while not stop.wait(0.002):
            turns += 1

    thread = threading.Thread(target=count)
    thread.start()
    ready.wait(5)
    before, started = turns, time.monotonic()
    waiting()
    took, counted = time.monotonic() - started, turns - before
    stop.set()
    thread.join()
    return counted, took


def test_waiting_releases_gil(pair: Pair) -> None:
    def wait() -> None:
        receive = pair.to_owner.recv(bytearray(10), tag=1, timeout=0.25)
        with pytest.raises(TimedOut):
            receive.wait()

    def accept() -> None:
        assert pair.other.accept(timeout=0.25) is None

    def notifications() -> None:
        assert pair.other.notifications(timeout=0.25) == []

    for waiting in (wait, accept, notifications):
        # On a busy machine, the counter may get no CPU during one wait.
        for _ in range(10):
            turns, took = run_beside_counter(waiting)
            assert took >= 0.2
            if turns >= 5:
                break
        assert turns >= 5, f"{waiting.__name__} kept the GIL"


def test_awaited_transfer_times_out_without_blocking_loop(pair: Pair) -> None:
    async def scenario() -> None:
        ticks = 0

        async def tick() -> None:
            nonlocal ticks
            while True:
                await asyncio.sleep(0.002)
                ticks += 1

        ticking = asyncio.ensure_future(tick())
        started = time.monotonic()
        with pytest.raises(TimedOut) as caught:
            await pair.to_owner.recv(bytearray(10), tag=1, timeout=0.2)
        assert 0.15 < time.monotonic() - started < 5
        assert caught.value.facts["peer"] == "owner"
        assert caught.value.facts["reason"] == "timed_out"
        assert ticks >= 5, "the loop was blocked"
        ticking.cancel()

    asyncio.run(scenario())


def test_closing_endpoint_ends_awaited_transfers(pair: Pair) -> None:
    async def scenario() -> None:
        waiting = [asyncio.ensure_future(_of(pair.to_owner.recv(bytearray(10), tag=tag))) for tag in range(20)]
        await asyncio.sleep(0.01)
        await asyncio.get_running_loop().run_in_executor(None, pair.other.close)
        for one in waiting:
            with pytest.raises(Closed):
                await asyncio.wait_for(one, 5)

    asyncio.run(scenario())


def test_uvloop_awaits_transfers_without_leaks(pair: Pair) -> None:
    uvloop = pytest.importorskip("uvloop", reason="uvloop is not installed")
    memory = bytearray(range(256)) * 100

    async def scenario() -> None:
        buffers = [bytearray(50) for _ in range(100)]
        reads = [pair.to_owner.read(advert, buffer, offset=index) for index, buffer in enumerate(buffers)]
        assert await asyncio.gather(*reads) == [50] * 100
        assert all(buffer == memory[index : index + 50] for index, buffer in enumerate(buffers))
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(pair.to_owner.recv(bytearray(1), tag=9), 0.001)

    def run() -> int:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(scenario())
        gc.collect()
        return len(list(Path("/proc/self/fd").iterdir()))

    with pair.owner.register(memory) as registered:
        advert = registered.advertise()
        run()
        before = run()
        assert max(run() for _ in range(5)) <= before + 1


async def _of(transfer: Transfer) -> int:
    return await transfer


def test_awaiting_many_transfers_starts_no_thread(pair: Pair) -> None:
    def resources() -> tuple[int, int]:
        return len(list(Path("/proc/self/task").iterdir())), len(list(Path("/proc/self/fd").iterdir()))

    async def scenario() -> None:
        # The first transfer creates what the others share.
        waiting = [asyncio.ensure_future(_of(pair.to_owner.recv(bytearray(10), tag=0)))]
        await pair.to_owner.notify(b"here")
        before = resources()
        waiting += [asyncio.ensure_future(_of(pair.to_owner.recv(bytearray(10), tag=tag))) for tag in range(1, 200)]
        await asyncio.sleep(0.02)
        # A few may belong to earlier tests of this process.
        assert all(now < then + 20 for now, then in zip(resources(), before, strict=True))
        for one in waiting:
            one.cancel()
        ended = await asyncio.gather(*waiting, return_exceptions=True)
        assert all(isinstance(one, asyncio.CancelledError) for one in ended)

    asyncio.run(scenario())


def test_transfer_is_awaited_by_several_loops(pair: Pair) -> None:
    receive = pair.to_owner.recv(into := bytearray(4), tag=1)
    ended: list[int] = []

    async def scenario() -> None:
        ended.extend(await asyncio.gather(_of(receive), _of(receive)))

    loops = [threading.Thread(target=lambda: asyncio.run(scenario())) for _ in range(2)]
    for loop in loops:
        loop.start()
    time.sleep(0.02)
    pair.to_other.send(b"done", tag=1).wait()
    for loop in loops:
        loop.join(10)
    assert (ended, into) == ([4, 4, 4, 4], b"done")


def test_cancelling_from_other_thread_ends_wait(pair: Pair) -> None:
    receive = pair.to_owner.recv(bytearray(4), tag=1)
    timer = threading.Timer(0.05, receive.cancel)
    timer.start()
    with pytest.raises(Cancelled):
        receive.wait()
    timer.join()
    assert [receive.poll(), receive.state] == [True, "cancelled"]


def test_signal_handler_runs_during_wait(pair: Pair) -> None:
    def interrupt(*_: object) -> None:
        raise InterruptedError("interrupted")

    receive, old = pair.to_owner.recv(bytearray(4), tag=1), signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        started = time.monotonic()
        with pytest.raises(InterruptedError):
            receive.wait()
        assert time.monotonic() - started < 3
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, old)
    assert receive.state in {"queued", "in_flight"}
    pair.to_other.send(b"late", tag=1).wait()
    assert receive.wait() == 4


OWNER = """
import sys
from weft.dataplane.endpoint import Endpoint
with Endpoint.listen(secret=b"the secret of these tests", name="owner", transport="tcp") as owner:
    with owner.register(bytearray(1000)) as memory:
        print(owner.metadata.hex(), memory.advertise().encode().hex(), flush=True)
        sys.stdin.read()
"""


def test_signal_ends_call_to_stopped_peer(pair: Pair) -> None:
    def interrupt(*_: object) -> None:
        raise InterruptedError("interrupted")

    with subprocess.Popen(
        [sys.executable, "-c", OWNER], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as owner:
        old = signal.signal(signal.SIGALRM, interrupt)
        try:
            assert owner.stdout is not None
            metadata, advert = map(bytes.fromhex, owner.stdout.readline().split())
            peer, into = pair.other.connect(metadata), bytearray(1000)
            assert peer.read_now(Advert(advert), into) == 1000
            os.kill(owner.pid, signal.SIGSTOP)
            os.waitpid(owner.pid, os.WUNTRACED)
            signal.setitimer(signal.ITIMER_REAL, 0.05)
            started = time.monotonic()
            with pytest.raises(InterruptedError, match="interrupted"):
                peer.read_now(Advert(advert), into)
            assert time.monotonic() - started < 10
            os.kill(owner.pid, signal.SIGCONT)
            assert peer.read_now(Advert(advert), into) == 1000
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, old)
            owner.kill()


@pytest.mark.parametrize("verb", ["read", "write", "readv", "writev", "send", "recv", "notify"])
def test_every_operation_has_timeout(verb: str) -> None:
    for name in (verb, f"{verb}_now"):
        if hasattr(Peer, name):
            assert "timeout" in inspect.signature(getattr(Peer, name)).parameters


def test_closing_peer_ends_pending_send(pair: Pair) -> None:
    other = pair.other.connect(pair.owner.metadata)
    sent, kept = other.send(b"hello", timeout=20), pair.to_owner.send(b"hello", timeout=20)
    other.close()
    with pytest.raises(Closed):
        sent.wait(timeout=5)
    assert kept.state == "queued"
    kept.cancel()


def test_notification_to_full_queue_times_out(pair: Pair) -> None:
    # The receiver keeps 1,024 notifications, and is busy until its program takes them.
    posted = [pair.to_owner.notify(b"n", timeout=10) for _ in range(1_024)]
    for one in posted:
        one.wait()
    with pytest.raises(TimedOut, match="owner did not accept it in time: its notification queue is full"):
        pair.to_owner.notify(b"n", timeout=0.2).wait()
    assert len(pair.owner.notifications(timeout=1)) == 1_024
