"""Named data survives the failure of a machine without any option, and lenders keep it through mistakes and stops."""

import signal
import sys

import numpy as np
import pytest

import weft
from harness.network import limit_sending, machines
from harness.servers import Coordinator, attempt
from harness.waiting import wait_until
from tests.chaos.defaults import Defaults
from tests.chaos.driver import run
from tests.chaos.workload import Sizes
from tests.process.conftest import DEADLINE_S, MIB, Pool, run_command
from tests.process.programs.one_replica import read_avoiding
from tests.process.releases import package_of
from weft import errors
from weft.cli.demo.cluster import start_node

pytestmark = pytest.mark.process

DATA = np.random.default_rng(1).integers(0, 256, 6 * MIB, "u1")


def second_machine(pool):
    """A node with another address counts as another machine."""
    pool.nodes["far"] = start_node(pool.crew, "far", pool.url, 128 * MIB, host="127.0.0.2")
    return pool.nodes["far"]


def replicas_of(pool, name):
    extents = (extent for band in pool.cluster.region(name).layout.bands for extent in band.extents)
    return {len(extent.replicas) for extent in extents}


def test_all_named_data_survives_a_machine(pool: Pool, tmp_path) -> None:
    cluster = pool.cluster
    cluster.array("early", data=DATA)
    assert replicas_of(pool, "early") == {1}
    far = second_machine(pool)
    wait_until(lambda: replicas_of(pool, "early") == {2})

    cluster.array("array", DATA.shape, "u1")[:] = DATA
    cluster.share("value", {"data": DATA})
    np.save(tmp_path / "loaded.npy", DATA)
    cluster.load(tmp_path / "loaded.npy")
    region = pool.filled("region", DATA.tobytes())
    temporary = cluster.array("temporary", 10, temporary=True)
    assert replicas_of(pool, temporary.name) == {1}
    temporary.delete()
    for name in "ab":
        pool.nodes[name].child.kill()

    for name in ("early", "array", "loaded"):
        assert np.array_equal(cluster.array(name)[:], DATA)
    assert np.array_equal(cluster.shared("value", copy=True)["data"], DATA)
    with region.attach("read") as memory:
        assert memory.read(0, len(DATA)) == DATA.tobytes()
    far.child.kill()


def test_variable_sets_the_replicas_of_new_data_only(pool: Pool, monkeypatch) -> None:
    second_machine(pool)
    pool.cluster.array("before", 10)
    monkeypatch.setenv("WEFT_REPLICAS", "1")
    for name in ("before", "after"):
        pool.cluster.array(name, 10)
    assert (replicas_of(pool, "before"), replicas_of(pool, "after")) == ({2}, {1})
    monkeypatch.setenv("WEFT_REPLICAS", "two")
    with pytest.raises(errors.Misconfigured, match="WEFT_REPLICAS must be a number"):
        pool.cluster.array("wrong", 10)


def test_asking_for_more_replicas_adds_them(pool: Pool) -> None:
    pool.cluster.array("x", data=DATA, replicas=1)
    x = pool.cluster.array("x", replicas=2)
    assert replicas_of(pool, "x") == {2}
    assert all(np.array_equal(read_avoiding(x, lender), DATA) for lender in "ab")
    with pytest.raises(errors.CapacityExceeded, match="cannot get 3 replicas"):
        pool.cluster.array("x", replicas=3)
    with pytest.raises(errors.BadArgument, match="is not temporary"):
        pool.cluster.array("x", temporary=True)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_signal_migrates_data_and_a_loss_has_its_own_status(pool: Pool, number: int) -> None:
    if signal.getsignal(number) is signal.SIG_IGN:
        pytest.skip("the tests run under nohup")
    node = pool.lend("large", 256, drain_ms=10_000).child
    x = pool.cluster.array("x", data=DATA, replicas=1)
    node.process.send_signal(number)
    assert node.wait(DEADLINE_S) == 0
    assert np.array_equal(x[:], DATA)

    node = pool.lend("large", 256, drain_ms=10_000).child
    pool.cluster.region("too-large", size=200 * MIB, replicas=1, lenders=1).wait_ready()
    node.process.send_signal(number)
    assert node.wait(DEADLINE_S) == 3
    assert "regions that lose extents: too-large" in node.lines[-1]


@pytest.mark.parametrize("is_forced", [False, True])
def test_stop_waits_while_bytes_move_unless_it_is_repeated(tmp_path, is_forced: bool) -> None:
    """The copy takes 7 s, and the node gives up after 4 s without progress."""
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        ada.run("env", "WEFT_DISCOVERY=off", "weft", "up", "--lend", "0")
        settings = (
            "env",
            f"WEFT_SECRET={ada.run('weft', 'secret', 'show').strip()}",
            f"WEFT_COORDINATOR={ada.address}:8080",
            "WEFT_ENCRYPTION=on",
        )
        with bob.service(
            "node", *settings, "weft", "node", "--lend", "64MiB", "--drain-ms", "4000", ready=" lending "
        ) as node:
            node.start()
            content = "numpy.random.default_rng(1).integers(0, 256, 40 << 20, 'u1')"
            ada.run(sys.executable, "-c", f"import numpy, weft; weft.connect().array('x', data={content}, replicas=1)")
            ada.run("weft", "up", "--lend", "64MiB")
            limit_sending(bob, 8 if is_forced else 48)
            node.child.terminate()
            if is_forced:
                wait_until(lambda: node.child.terminate() or not node.is_alive)
            status, log = node.end()
            assert (status != 0, "regions that lose extents: x (1)" in log) == (is_forced, is_forced), log
        if not is_forced:
            ada.run(
                sys.executable, "-c", f"import numpy, weft; assert (weft.connect().array('x')[:] == {content}).all()"
            )


@pytest.mark.parametrize("is_other_dead", [False, True])
def test_stop_right_after_the_other_machine_has_died_is_no_success(own_pool: Pool, is_other_dead: bool) -> None:
    pool = own_pool
    near = start_node(pool.crew, "near", pool.url, 512 * MIB, drain_ms=10_000)
    for name in list(pool.nodes):
        pool.cluster.ask(pool.cluster.coordinator.leave(name))
        pool.nodes.pop(name).child.kill()
    far = second_machine(pool)
    pool.cluster.array("x", data=DATA)
    if is_other_dead:
        far.child.kill()
    near.child.process.terminate()
    assert near.child.wait(3 * DEADLINE_S) == 3 * is_other_dead
    events = run_command(pool.url, pool.secret, "events").output
    assert ("ExtentReplicaDropped" in events and "taken its place" in events) != is_other_dead, events
    assert is_other_dead or np.array_equal(pool.cluster.array("x")[:], DATA)


@pytest.mark.timeout(600)
def test_defaults_survive_a_killed_machine_and_a_wrong_directory() -> None:
    """`make chaos` has the long form."""
    counts = run(Defaults, 1, Sizes(seconds=0), ("wrong-directory", "kill-machine"))
    assert counts["acknowledged writes"] > 20


def test_coordinator_of_0_5_is_named_and_does_not_keep_one_copy_silently(tmp_path) -> None:
    secret = "s" * 40
    with (
        Coordinator(
            tmp_path / "data", PYTHONPATH=str(package_of("02a88b3b", tmp_path)), WEFT_SECRET=secret
        ) as released,
        weft.connect(released.url, secret=secret) as cluster,
    ):
        cluster.ask(cluster.coordinator.found("weft"))
        with pytest.raises(errors.NotSupported, match=rf"runs Weft 0\.5\.0.* this program {weft.__version__}; upgrade"):
            cluster.region("r", size=MIB)


def test_forgotten_journal_variable_is_refused(tmp_path) -> None:
    (tmp_path / "postgres-weft.tail").touch()
    done = attempt("--host", "127.0.0.1", "--port", "0", WEFT_DATA_DIR=str(tmp_path))
    assert (done.returncode != 0, "set WEFT_JOURNAL as at its last start" in done.stderr) == (True, True), done.stderr
    assert not (tmp_path / "journal.sqlite").exists()
    with Coordinator(tmp_path, WEFT_JOURNAL="sqlite") as separate:
        assert separate.get("/health")["role"] == "writer"


def test_machine_with_the_only_copy_of_an_object_does_not_leave(tmp_path) -> None:
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        ada.run("weft", "up", "--lend", "0")
        bob.run("weft", "up", "--lend", "0", "--join", f"{ada.run('weft', 'secret', 'show').strip()}@{ada.address}")
        bob.run(sys.executable, "-c", "import weft; c = weft.connect(); [c.put(bytes([n]), 1) for n in range(40)]")
        assert "would lose its only copy" in bob.try_run("sh", "-c", "weft down --forget </dev/null").stderr
        ada.run("weft", "node", "drain", "bob", "--wait")
        bob.run("sh", "-c", "weft down --forget </dev/null")
