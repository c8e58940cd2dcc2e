"""The transport `tcpx` over the strict plugins: selection, GPU memory, and a fault at every step."""

import gc
import itertools
import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import numpy as np
import pytest

from harness.gpu import ptx
from harness.gpu.driver import Driver, GpuArray
from harness.net_plugins.strict import Action, StrictPlugin
from tests.net_plugins import await_plugin, plugin_bytes, until
from weft import _native
from weft.cli.doctor.devices import check_net_plugin
from weft.dataplane.endpoint import Advert, Endpoint, Peer
from weft.dataplane.transfer import Transfer
from weft.model.errors import Cancelled, ExtentLost, ReadOnly, TimedOut

SECRET: Final = b"the secret of plugin tests"
SIZE: Final = (1 << 20) + 4099
"""Five pieces, the last of them short."""
OLD, NEW = (np.random.default_rng(seed).bytes(SIZE) for seed in (1, 2))
REUSED: Final = b"\xa5" * SIZE
OPERATIONS: Final = ("read", "write", "send")


@pytest.fixture(params=["unpacking", "direct"])
def plugin(
    request: pytest.FixtureRequest, driver: Driver, strict_libraries: dict[str, Path], monkeypatch: pytest.MonkeyPatch
) -> Iterator[StrictPlugin]:
    made = StrictPlugin(strict_libraries[request.param])
    monkeypatch.setenv("WEFT_NET_PLUGIN", str(made.path))
    yield made
    made.disarm()
    until(lambda: made.open_objects == 0, "the plugin's objects are closed")
    assert driver.faults == 0


unpacking = pytest.mark.parametrize("plugin", ["unpacking"], indirect=True)


def listen(transport: str = "tcpx", gpu: int | None = None) -> Endpoint:
    return Endpoint.listen(secret=SECRET, transport=transport, gpu=gpu)


class Pair:
    """An owner that shares a buffer with `OLD`, and a caller that has a buffer with `NEW`."""

    def __init__(self, owner: Endpoint, caller: Endpoint) -> None:
        self.owner, self.caller = owner, caller
        self.shared, self.local = bytearray(OLD), bytearray(NEW)
        self.registration = owner.register(self.shared)
        self.advert: Advert = self.registration.advertise()
        self.peer: Peer = caller.connect(owner.metadata)
        self.receive: Transfer | None = None

    def start(self, operation: str, timeout: float = 30) -> Transfer:
        if operation == "send":
            back = self.owner.accept(timeout=30)
            assert back is not None
            self.receive = back.recv(self.shared, timeout=timeout)
            return self.peer.send(self.local, timeout=timeout)
        return (self.peer.read if operation == "read" else self.peer.write)(self.advert, self.local, timeout=timeout)

    def check(self, operation: str) -> None:
        assert self.receive is None or self.receive.wait() == SIZE
        assert self.shared == self.local == (OLD if operation == "read" else NEW)

    @property
    def trouble(self) -> str:
        return self.caller.status().peers[0].trouble or ""


@contextmanager
def connected(plugin: StrictPlugin | None = None, gpu: int | None = None) -> Iterator[Pair]:
    """With `plugin`, check that closing the connection releases the plugin's objects while both endpoints live."""
    with listen(gpu=gpu) as owner, listen(gpu=gpu) as caller:
        pair = Pair(owner, caller)
        yield pair
        assert caller.status().transfers == owner.status().transfers == 0
        pair.peer.close()
        if plugin is not None and pair.receive is None:
            until(lambda: plugin.open_objects == 0, "the plugin's objects are closed")
    assert plugin is None or plugin.open_objects == 0


def open_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


def at_every_step(plugin: StrictPlugin, run: Callable[[int], bool]) -> None:
    """Call `run` with each step, until it reports that its step was not reached."""
    gc.collect()
    descriptors = open_descriptors()
    steps = next(step for step in itertools.count() if not run(step))
    assert steps >= 12, "three pieces take four steps each"
    gc.collect()
    until(lambda: open_descriptors() <= descriptors + 1, "only the CUDA double keeps a descriptor")
    assert plugin.open_objects == 0


@pytest.mark.parametrize("gpu", [None, 1])
@pytest.mark.parametrize(("theirs", "ours"), [(0, 0), (1, 1), (1, None), (None, 1), (None, None)])
def test_plugin_carries_host_and_gpu_memory(
    plugin: StrictPlugin, driver: Driver, gpu: int | None, theirs: int | None, ours: int | None
) -> None:
    def memory(device: int | None, content: bytes) -> GpuArray | bytearray:
        return bytearray(content) if device is None else GpuArray(driver, content, device)

    shared, local = memory(theirs, OLD), memory(ours, NEW)
    with connected(plugin, gpu) as pair, pair.owner.register(shared) as registration:
        await_plugin(pair.caller, pair.peer, pair.advert)
        advert, before, launches = registration.advertise(), plugin_bytes(pair.caller), driver.launches
        pair.peer.read(advert, local).wait()
        assert bytes(local) == OLD
        pair.peer.write_now(advert, memory(ours, NEW))
        assert bytes(shared) == NEW
        parts = [bytearray(70_001), memory(ours, bytes(600_000))]
        pair.peer.readv_now([(advert, 700_001, parts[0]), (advert, 3, parts[1])])
        assert [bytes(part) for part in parts] == [NEW[700_001:770_002], NEW[3:600_003]]
        assert plugin_bytes(pair.caller) - before == 2 * SIZE + 670_001
        if "unpacking" in str(pair.caller.status().plugin):
            assert driver.launches - launches >= 8, "the kernel unpacks every piece"


@unpacking
def test_small_transfers_use_tcp_and_an_idle_plugin_is_not_polled(plugin: StrictPlugin) -> None:
    with connected(plugin) as pair:
        await_plugin(pair.caller, pair.peer, pair.advert)
        before = plugin_bytes(pair.caller)

        def is_left_alone() -> bool:
            tests = plugin.tests
            pair.peer.read_now(pair.advert, bytearray((64 << 10) - 1))
            time.sleep(0.05)
            return plugin.tests == tests

        until(is_left_alone, "the plugin is idle")
        assert plugin_bytes(pair.caller) == before


@unpacking
def test_refused_grant_leaves_plugin_usable(plugin: StrictPlugin) -> None:
    with connected(plugin) as pair:
        await_plugin(pair.caller, pair.peer, pair.advert)
        with pytest.raises(ReadOnly):
            pair.peer.write_now(pair.registration.advertise(writable=False), pair.local)
        with pair.owner.register(bytearray(SIZE)) as other:
            withdrawn = other.advertise()
            pair.peer.read_now(withdrawn, pair.local)
        with pytest.raises(ExtentLost):
            pair.peer.read_now(withdrawn, pair.local)
        before = plugin_bytes(pair.caller)
        pair.peer.read_now(pair.advert, pair.local)
        assert (pair.local, plugin_bytes(pair.caller) - before) == (OLD, SIZE)


def test_reads_writes_and_refused_writes_share_a_lane(plugin: StrictPlugin) -> None:
    with connected(plugin) as pair, pair.owner.register(target := bytearray(12 * SIZE)) as registration:
        await_plugin(pair.caller, pair.peer, pair.advert)
        writable, read_only = registration.advertise(), pair.registration.advertise(writable=False)
        with pair.owner.register(bytearray(SIZE)) as other:
            withdrawn = other.advertise()
            pair.peer.write(withdrawn, pair.local).wait()
        before, reads, accepted, refused = plugin_bytes(pair.caller), list[bytearray](), [], []
        for number in range(12):
            accepted.append(pair.peer.write(writable, bytes([number]) * SIZE, offset=number * SIZE))
            refused.append(pair.peer.write(withdrawn, NEW))
            reads.append(bytearray(SIZE))
            accepted.append(pair.peer.read(read_only, reads[-1]))
        for transfer in refused:
            with pytest.raises(ExtentLost, match="deregistered this buffer"):
                transfer.wait()
        assert [transfer.wait() for transfer in accepted] == [SIZE] * 24
        assert reads == [OLD] * 12
        assert target == b"".join(bytes([number]) * SIZE for number in range(12))
        assert (plugin_bytes(pair.caller) - before, pair.trouble) == (24 * SIZE, "")


@pytest.mark.parametrize("plugin", ["direct"], indirect=True)
@pytest.mark.parametrize("operation", ["read", "write"])
def test_failure_of_peers_plugin_is_reported_although_ours_notices_nothing(
    plugin: StrictPlugin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, operation: str
) -> None:
    theirs = StrictPlugin(Path(shutil.copy(plugin.path, tmp_path)))
    with listen() as caller:
        monkeypatch.setenv("WEFT_NET_PLUGIN", str(theirs.path))
        with listen() as owner:
            pair = Pair(owner, caller)
            await_plugin(caller, pair.peer, pair.advert)
            # The owner's last step but one: it posts the last piece of a read, or the receipt of a write.
            theirs.arm(4 if operation == "read" else 6, Action.FAIL)
            pair.start(operation).wait()
            pair.check(operation)
            assert theirs.disarm()
            assert "injected fault" in pair.trouble


@contextmanager
def connected_to_other_copy(
    plugin: StrictPlugin, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[Pair, StrictPlugin]]:
    """The owner loads a copy of the plugin, so that only its steps are armed."""
    theirs = StrictPlugin(Path(shutil.copy(plugin.path, folder)))
    with listen() as caller:
        monkeypatch.setenv("WEFT_NET_PLUGIN", str(theirs.path))
        with listen() as owner:
            pair = Pair(owner, caller)
            await_plugin(caller, pair.peer, pair.advert)
            try:
                yield pair, theirs
            finally:
                theirs.disarm()


@pytest.mark.parametrize("plugin", ["direct"], indirect=True)
def test_many_cancelled_reads_leave_plugin_usable(
    plugin: StrictPlugin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with connected_to_other_copy(plugin, tmp_path, monkeypatch) as (pair, theirs):
        theirs.arm(0, Action.HANG)
        for _ in range(10):
            reads = [pair.peer.read(pair.advert, bytearray(64 << 10)) for _ in range(32)]
            # Its request follows theirs on the lane.
            pair.peer.read(pair.advert, bytearray(1)).wait()
            for read in reads:
                read.cancel()
        assert theirs.disarm()
        assert not pair.trouble
        await_plugin(pair.caller, pair.peer, pair.advert)


@pytest.mark.parametrize("plugin", ["direct"], indirect=True)
@pytest.mark.parametrize("ending", ["cancel", "deregister"])
def test_write_that_ends_midway_leaves_plugin_usable(
    plugin: StrictPlugin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    with connected_to_other_copy(plugin, tmp_path, monkeypatch) as (pair, theirs):
        target = bytearray(64 << 10)
        with pair.owner.register(target) as registration:
            advert, tests = registration.advertise(), plugin.tests
            theirs.arm(0, Action.HANG)
            write = pair.peer.write(advert, NEW[: len(target)])
            until(lambda: theirs.has_fired and plugin.tests > tests, "the payload is sent, and not received")
            if ending == "cancel":
                write.cancel()
                until(write.poll, "the write has ended")
                pair.peer.write_now(advert, bytes(1))
            else:
                registration.release()
            theirs.disarm()
            with pytest.raises(Cancelled if ending == "cancel" else ExtentLost):
                write.wait()
            before = plugin_bytes(pair.caller)
            pair.start("read").wait()
            pair.check("read")
            assert (any(target), pair.trouble, plugin_bytes(pair.caller) - before) == (False, "", SIZE)


@pytest.mark.parametrize("plugin", ["direct"], indirect=True)
def test_closing_a_busy_peer_leaves_the_others_on_the_plugin(
    plugin: StrictPlugin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with connected_to_other_copy(plugin, tmp_path, monkeypatch) as (leaving, theirs), listen() as other:
        objects = plugin.open_objects
        staying = Pair(other, leaving.caller)
        await_plugin(staying.caller, staying.peer, staying.advert)
        objects, tests = plugin.open_objects - objects, plugin.tests
        theirs.arm(0, Action.HANG)
        leaving.start("read")
        until(lambda: theirs.has_fired and plugin.tests > tests, "a receive is pending")
        leaving.peer.close()
        until(lambda: plugin.open_objects <= objects, "the busy connection is closed")
        before = dict(staying.peer.moved_bytes)
        staying.start("read").wait()
        staying.check("read")
        assert staying.peer.moved_bytes == before | {"tcpx": before["tcpx"] + SIZE}


@unpacking
def test_accept_is_finished_after_its_peer_was_closed(plugin: StrictPlugin) -> None:
    plugin.hold_accepts()
    with connected(plugin) as pair:
        pair.peer.read_now(pair.advert, pair.local)
        pair.check("read")
        until(lambda: plugin.open_objects >= 6, "both ends have a listener, and a sender with its ring")
        pair.peer.close()
        until(lambda: plugin.open_objects <= 2, "only the listeners are left")
        plugin.disarm()


@unpacking
def test_closed_endpoint_leaves_the_listener_of_an_unfinished_accept_open(
    plugin: StrictPlugin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stuck = StrictPlugin(Path(shutil.copy(plugin.path, tmp_path)))
    stuck.hold_accepts()
    with listen() as caller:
        monkeypatch.setenv("WEFT_NET_PLUGIN", str(stuck.path))
        with listen() as owner:
            pair = Pair(owner, caller)
            pair.peer.read_now(pair.advert, pair.local)
            until(lambda: stuck.open_objects >= 3, "the owner has a listener, and a sender with its ring")
    until(lambda: stuck.open_objects == 1, "only the listener is left")


def test_gpu_rings_are_freed(plugin: StrictPlugin, driver: Driver) -> None:
    def used_after(failing_step: int | None) -> int:
        with connected(plugin, gpu=0) as pair:
            await_plugin(pair.caller, pair.peer, pair.advert)
            if failing_step is not None:
                plugin.arm(failing_step, Action.FAIL)
            pair.start("read").wait()
            assert failing_step is None or plugin.disarm()
        return driver.used_bytes()

    gc.collect()
    assert used_after(None) == used_after(None)
    # Only the last 16 rings that were closed with pending requests stay allocated.
    used = [used_after(2 + number % 4) for number in range(32)]
    assert max(used) - used[0] <= 16 * (4 << 20)
    assert used[-1] == used[-8]


@unpacking
@pytest.mark.parametrize("operation", OPERATIONS)
def test_error_at_any_step_falls_back_to_tcp(plugin: StrictPlugin, operation: str) -> None:
    def run(step: int) -> bool:
        # The steps begin with those of connecting.
        plugin.arm(step, Action.FAIL)
        with connected(plugin) as pair:
            assert pair.start(operation).wait() == SIZE
            pair.check(operation)
            return plugin.disarm()

    at_every_step(plugin, run)


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize("ending", ["cancel", "deregister"])
def test_no_byte_arrives_after_an_ending_at_any_step(plugin: StrictPlugin, operation: str, ending: str) -> None:
    def run(step: int) -> bool:
        with connected(plugin, gpu=0) as pair:
            await_plugin(pair.caller, pair.peer, pair.advert)
            plugin.arm(step, Action.HANG)
            transfer = pair.start(operation)
            until(lambda: plugin.has_fired or transfer.poll(), "the step is reached")
            if ending == "cancel":
                transfer.cancel()
                with suppress(Cancelled):
                    transfer.wait()
                    pair.check(operation)
                pair.local[:] = REUSED
            if pair.receive is not None:
                pair.receive.cancel()
                with suppress(Cancelled):
                    pair.receive.wait()
                    assert pair.shared == NEW
            if ending == "deregister":
                pair.registration.release()
                pair.shared[:] = REUSED
            has_fired = plugin.disarm()
            if operation == "send":
                transfer.cancel()
            with suppress(Cancelled, ExtentLost):
                transfer.wait()
                assert ending == "cancel" or pair.local == (OLD if operation == "read" else NEW)
        ended, other = (pair.local, pair.shared) if ending == "cancel" else (pair.shared, pair.local)
        assert ended == REUSED, "bytes arrived after the end"
        assert REUSED[:64] not in other, "memory was read after the end"
        return has_fired

    at_every_step(plugin, run)


@unpacking
@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (Action.BEYOND_BOUNCE, "the bounce buffer at"),
        (Action.OVERLAP, "two fragments write"),
        (Action.TOO_FEW, "bytes instead of"),
        (Action.TOO_MANY, "there are 2049"),
    ],
)
def test_invalid_fragments_pause_the_plugin(plugin: StrictPlugin, damage: Action, reason: str) -> None:
    with connected(plugin) as pair:
        await_plugin(pair.caller, pair.peer, pair.advert)
        plugin.arm(1, damage)
        pair.peer.read_now(pair.advert, pair.local)
        pair.check("read")
        assert plugin.disarm()
        assert "invalid fragments" in pair.trouble
        assert reason in pair.trouble
        await_plugin(pair.caller, pair.peer, pair.advert)
        assert not pair.trouble


@unpacking
def test_connection_without_the_nonce_is_not_used(plugin: StrictPlugin) -> None:
    plugin.arm(0, Action.OTHER_BYTES)
    with connected(plugin) as pair:
        until(lambda: pair.peer.write_now(pair.advert, pair.local) and pair.trouble, "the lane is given up")
        pair.check("write")
        assert (plugin.disarm(), plugin_bytes(pair.caller)) == (True, 0)


@unpacking
def test_hung_plugin_fails_a_transfer_by_its_deadline_and_then_tcp_is_used(plugin: StrictPlugin) -> None:
    with connected(plugin) as pair:
        await_plugin(pair.caller, pair.peer, pair.advert)
        plugin.hold_steps()
        with pytest.raises(TimedOut):
            pair.peer.read_now(pair.advert, pair.local, timeout=0.3)
        pair.peer.read_now(pair.advert, pair.local)
        pair.check("read")
        assert "network plugin" in pair.trouble
        plugin.disarm()


@unpacking
def test_silent_plugin_of_peer_is_given_up(
    plugin: StrictPlugin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs = StrictPlugin(Path(shutil.copy(plugin.path, tmp_path)))
    with listen() as caller:
        monkeypatch.setenv("WEFT_NET_PLUGIN", str(theirs.path))
        with listen() as owner:
            pair = Pair(owner, caller)
            await_plugin(caller, pair.peer, pair.advert)
            theirs.arm(1, Action.HANG)
            pair.start("read").wait()
            pair.check("read")
            assert theirs.disarm()
            assert "moved nothing within 5 s" in pair.trouble
    until(lambda: theirs.open_objects == 0, "the peer's plugin is closed")


@unpacking
@pytest.mark.parametrize(
    ("theirs", "reason"), [("direct", "uses strict direct with"), ("tcp", "WEFT_TRANSPORT is not tcpx")]
)
def test_peer_with_another_plugin_or_none_is_reached_by_tcp(
    plugin: StrictPlugin, strict_libraries: dict[str, Path], monkeypatch: pytest.MonkeyPatch, theirs: str, reason: str
) -> None:
    with listen() as caller:
        monkeypatch.setenv("WEFT_NET_PLUGIN", str(strict_libraries["direct"]))
        with listen("tcp" if theirs == "tcp" else "tcpx") as owner:
            pair = Pair(owner, caller)
            pair.start("read").wait()
            pair.check("read")
            assert reason in pair.trouble
            assert plugin_bytes(caller) == 0
            until(lambda: plugin.open_objects == 0, "the listeners are closed")


@unpacking
@pytest.mark.parametrize(
    ("variable", "value", "reason"),
    [
        ("WEFT_NET_PLUGIN", "/no/such/plugin.so", "no network plugin was loaded: /no/such/plugin.so"),
        ("WEFT_NET_PLUGIN", "libm.so.6", "exports neither ncclNetPlugin_v8 nor ncclNetPlugin_v7"),
        ("WEFT_NET_PLUGIN_DEVICE", "eth9", "set it to one of strict0, strict1"),
    ],
)
def test_unusable_plugin_is_explained(
    plugin: StrictPlugin, monkeypatch: pytest.MonkeyPatch, caplog, variable: str, value: str, reason: str
) -> None:
    monkeypatch.setenv(variable, value)
    with connected(plugin) as pair:
        pair.start("write").wait()
        pair.check("write")
        status = pair.caller.status()
        assert status.plugin is None
        assert reason in pair.trouble == status.plugin_trouble
    assert f"the transport tcpx falls back to TCP: {status.plugin_trouble}" in caplog.messages
    finding = check_net_plugin({**os.environ, "WEFT_TRANSPORT": "tcpx"})
    assert finding.state == "limited"
    assert reason in str(finding)


@unpacking
def test_status_and_doctor_name_the_plugin(plugin: StrictPlugin, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_NET_PLUGIN_DEVICE", "1")
    described = f"strict unpacking (ABI 7) from {plugin.path}, on strict1"
    with listen() as endpoint, listen("tcp") as without:
        assert (endpoint.status().plugin, without.status().plugin) == (described, None)
    finding = check_net_plugin({**os.environ, "WEFT_TRANSPORT": "tcpx"})
    assert (finding.state, described in str(finding)) == ("ok", True)
    assert check_net_plugin({}).state == "missing"


@unpacking
def test_encrypted_cluster_needs_consent(plugin: StrictPlugin, monkeypatch: pytest.MonkeyPatch) -> None:
    _native.require_encryption(SECRET, True)
    try:
        with connected(plugin) as pair:
            await_plugin(pair.caller, pair.peer, pair.advert)
        monkeypatch.delenv("WEFT_NET_PLUGIN")
        monkeypatch.setenv("UCCL_TCPX_PLUGIN_PATH", str(plugin.path))
        with connected(plugin) as pair:
            pair.start("read").wait()
            pair.check("read")
            assert "does not encrypt; set WEFT_NET_PLUGIN" in pair.trouble
            assert plugin_bytes(pair.caller) == 0
    finally:
        _native.require_encryption(SECRET, False)
    with connected(plugin) as pair:
        await_plugin(pair.caller, pair.peer, pair.advert)


def test_embedded_kernel_is_current() -> None:
    assert ptx.PTX.read_text().startswith(ptx.first_line()), "see harness/gpu/ptx.py"
