"""Named arrays while lenders, writers and the coordinator fail."""

import _thread
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import numpy as np
import pytest
from msgspec import structs

import weft
from harness.waiting import wait_until
from tests.chaos.array import WRITERS, ArrayWriters
from tests.chaos.driver import run
from tests.chaos.workload import Sizes
from tests.prerequisites import needs_namespaces
from tests.process.conftest import DEADLINE_S, MIB, PROGRAMS, Pool, stop, stopped
from tests.process.ordinary_user import as_ordinary_user
from tests.process.programs.one_replica import read_avoiding
from tests.process.recording_proxy import RecordingProxy
from weft import errors
from weft.api.client.coordinator_api import CoordinatorApi
from weft.cli.demo.cluster import start_node
from weft.client.regions.array_link import ArrayLink
from weft.model.stripes import STRIPE_BYTES

pytestmark = pytest.mark.process

CONTENT = np.arange(MIB)


def filled(pool: Pool, replicas: int) -> weft.Array:
    array = pool.cluster.array("x", len(CONTENT), CONTENT.dtype, replicas=replicas)
    array[:] = CONTENT
    return array


@pytest.mark.timeout(400)
def test_acknowledged_writes_survive_kills_and_drains() -> None:
    """`make chaos` has the long form."""
    counts = run(ArrayWriters, 1, Sizes(seconds=0), ("kill-lender", "drain-lender"))
    assert counts["acknowledged writes"] > 3 * WRITERS


def test_lost_memory_raises_and_the_rest_stays_usable(pool: Pool) -> None:
    x = filled(pool, 1)
    lost = x.region.layout.bands[0].extents[1].replicas[0].node_id
    pool.nodes[lost].child.kill()
    pool.lend(lost)
    for call in (lambda: x[:], lambda: x.__setitem__(MIB // 4, 1)):
        with pytest.raises(errors.PageUnavailable, match=f"on {lost} is lost") as raised:
            call()
        assert (raised.value.facts["node"], raised.value.facts["offset"]) == (lost, 2 * MIB)
    x[0] = 5
    assert x[:3].tolist() == [5, 1, 2]


def test_sealed_array_is_read_from_another_replica_without_the_coordinator(pool: Pool) -> None:
    x = filled(pool, 2).seal()
    first = x.region.layout.bands[0].extents[0].replicas[0].node_id
    # The other replica was silent for a moment when the grant was given.
    granted = x._link.refresh()
    granted.region.silent.append({"a": "b", "b": "a"}[first])
    x._link._access = x._link._native(granted)
    pool.crew._children[0].kill()
    pool.nodes[first].child.kill()
    assert np.array_equal(x, CONTENT)


@pytest.mark.parametrize("is_sealed", [True, False], ids=["sealed", "unsealed"])
def test_read_passes_a_stopped_replica_and_keeps_it(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, is_sealed: bool
) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    x = filled(pool, 2).seal() if is_sealed else filled(pool, 2)
    assert np.array_equal(x, CONTENT)
    used = x._link._access
    with stopped(pool, "a"):
        assert np.array_equal(x, CONTENT)
        assert [x[index] for index in range(0, MIB, MIB // 8)] == CONTENT[:: MIB // 8].tolist()
    assert x._link._access is used, "a lender was reported as failed"


def test_unconfirmed_read_is_repeated_if_the_layout_has_changed(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    x = filled(pool, 2)
    read_avoiding(x, "b")
    link, grant, asked = x._link, x._link._grant, []

    def newer_at_first(*arguments: object) -> object:
        asked.append(granted := grant(*arguments))
        return structs.replace(granted, generation=granted.generation + 1) if len(asked) == 1 else granted

    monkeypatch.setattr(link, "_grant", newer_at_first)
    used = link._access
    with stopped(pool, "b"):
        assert x[5] == 5
    assert link._access is not used, "the read was accepted under the old grant"


def test_unconfirmed_read_waits_for_the_lender_if_the_coordinator_may_be_deposed(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    x = filled(pool, 2)
    read_avoiding(x, "b")
    granted, is_asked = structs.replace(x._link._grant(), is_current=False), threading.Event()
    monkeypatch.setattr(x._link, "_grant", lambda: is_asked.set() or granted)
    with ThreadPoolExecutor() as threads:
        with stopped(pool, "b"):
            read = threads.submit(x.__getitem__, 5)
            assert is_asked.wait(DEADLINE_S)
            assert not wait([read], 0.3).done
        assert read.result(DEADLINE_S) == 5


@pytest.fixture
def sigint_raises():
    """A shell starts background jobs with SIGINT ignored, and Python then installs no handler."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("sigint_raises")
def test_signal_handler_ends_a_transfer_that_waits(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    x, data = pool.cluster.array("x", 32 * MIB, "u1"), np.ones(32 * MIB, "u1")
    x[:] = 0
    if threading.current_thread() is not threading.main_thread():
        pytest.skip("only the main thread handles signals")
    for call in (lambda: x[:], lambda: x.__setitem__(..., data)):
        with stopped(pool, "a"):
            threading.Timer(0.5, _thread.interrupt_main).start()
            with pytest.raises(KeyboardInterrupt) as raised:
                call()
        names = {entry.name for entry in raised.traceback}
        assert not names & {"from_native", "_recover"}, "it has waited for the lender's timeout"
    x[:] = 2 * data
    assert (x[:] == 2).all()


def test_unsealed_array_names_the_coordinator_that_it_needs_to_fail_over(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")  # Shared memory stays readable until the lender's death is noticed.
    monkeypatch.setattr("weft.client.regions.array_link._FAILING_S", 0.2)
    filled(pool, 2)
    with weft.connect(pool.url, secret=pool.secret) as cluster:
        x = cluster.array("x")
        assert x[1] == 1
        cluster.coordinator = CoordinatorApi(None, 0.2)
        pool.crew._children[0].kill()
        pool.nodes["a"].child.kill()
        with pytest.raises(errors.PageUnavailable, match=r"coordinator does not respond.*unsealed array needs it"):
            x[:]


def test_delete_returns_when_another_program_reuses_the_name(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    region, coordinator = pool.cluster.region("x", size=MIB), pool.cluster.coordinator
    deleted_id, await_deletion = region.info.region_id, coordinator.await_deletion

    def await_after_reuse(*arguments, **named):
        with weft.connect(pool.url, secret=pool.secret) as other:
            other.array("x", MIB)
        return await_deletion(*arguments, **named)

    monkeypatch.setattr("weft.api.client.coordinator_api._RELEASE_MS", 0)  # As if a lender were slow.
    monkeypatch.setattr(coordinator, "await_deletion", await_after_reuse)
    region.delete()
    monkeypatch.undo()
    assert pool.cluster.region("x").info.region_id != deleted_id


def test_plan_that_a_restarting_lender_fails_is_made_again(pool: Pool) -> None:
    # The first plan waits until the lenders have tried each other, and would avoid a stopped one.
    pool.cluster.array("first", 1).delete()
    with ThreadPoolExecutor() as threads:
        stop(pool.nodes["a"].child)
        shared = threads.submit(pool.cluster.share, "v", CONTENT)
        opened = [threads.submit(pool.cluster.array, "x", MIB) for _ in range(2)]
        wait_until(lambda: [region.state for region in pool.cluster.regions()] == ["planned"] * 2)
        pool.nodes["a"].child.kill()
        pool.lend("a")
        shared.result()
        assert [one.result()[-1] for one in opened] == [0, 0]
    assert np.array_equal(pool.cluster.shared("v"), CONTENT)


def test_errors_name_the_limits(pool: Pool) -> None:
    pool.cluster.region("rest", size=126 * MIB)
    for number in range(8):
        pool.cluster.array(f"fits{number}", 252 << 10, "u1")
    with pytest.raises(errors.ArrayTooLarge, match=r"needs 4\.1 KiB, but only 0 bytes are free"):
        pool.cluster.array("x", 16)
    with pytest.raises(ValueError, match="at most 64 axes"):
        pool.cluster.array("x", (1,) * 65)
    with pytest.raises(TypeError, match="at most 6000 characters"):
        pool.cluster.array("x", 1, [(f"field{number}", "u1") for number in range(400)])


def test_seal_fences_writers_on_a_lender_that_lost_the_coordinator(pool: Pool) -> None:
    with closing(RecordingProxy(int(pool.url.rpartition(":")[2]))) as proxy:
        pool.nodes["c"] = start_node(pool.crew, "c", f"http://127.0.0.1:{proxy.port}", 64 * MIB)
        x = filled(pool, 1)
        turn = [extent.replicas[0].node_id for extent in x.region.layout.bands[0].extents].index("c")
        assert turn > 0, "every seal writes the header, which would fence this lender anyway"
        element = turn * STRIPE_BYTES // CONTENT.itemsize
        proxy.is_cut = True
        wait_until(lambda: "c" in x.region.info.silent)
        with weft.connect(pool.url, secret=pool.secret) as other:
            other.array("x").seal()
        with pytest.raises(errors.RegionSealed):
            x[element] = -1
        assert np.array_equal(x, CONTENT)


def test_repair_stops_when_the_array_is_unsealed(pool: Pool) -> None:
    x = filled(pool, 2).seal()
    repairer = ArrayLink(pool.cluster, x._link.key, repairs=True)
    repairer.refresh()
    x.unseal()[0] = 7
    with pytest.raises(errors.RegionNotSealed):
        repairer.write((4_096, [], 8), 0, memoryview(bytes(8)))
    assert x[0] == 7


@needs_namespaces
def test_ordinary_user_copies_from_mappings_without_losing_replicas() -> None:
    """Its system calls fail on pages that are not local, which is no lender's fault."""
    command = [*as_ordinary_user(may_serve_faults=False), sys.executable, str(PROGRAMS / "unprivileged_arrays.py")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stdout) == (0, "right\n"), done.stderr


@pytest.mark.long
def test_writes_continue_without_a_stopped_lender(pool: Pool) -> None:
    x = filled(pool, 2)
    with weft.connect(pool.url, secret=pool.secret) as other:
        reader = other.array("x")
        read_avoiding(reader, "b")
        with stopped(pool, "a"):
            x[:] = -CONTENT
        assert np.array_equal(reader, -CONTENT)
