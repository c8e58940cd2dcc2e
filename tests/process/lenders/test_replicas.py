"""Regions with two replicas: lenders die, drain and restart while programs use the region."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, SharedPool, content_of

pytestmark = pytest.mark.process

REGION_MIB = 24


@pytest.fixture(autouse=True)
def over_tcp(monkeypatch: pytest.MonkeyPatch) -> None:
    """Force TCP, as between machines. Otherwise the memory of a killed lender on this machine would stay readable."""
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")


@pytest.fixture
def three(pools: SharedPool) -> Iterator[Pool]:
    """Three lenders of 64 MiB each."""
    with pools.borrow() as pool:
        pool.lend("c")
        yield pool


def holders(region: weft.Region) -> list[list[str]]:
    """Return the nodes with a replica of each extent."""
    region.refresh()
    return [[replica.node_id for replica in extent.replicas] for band in region.layout.bands for extent in band.extents]


def has_replicas(region: weft.Region, count: int, *without: str) -> bool:
    return all(len(nodes) == count and not set(nodes) & set(without) for nodes in holders(region))


def describe(pool: Pool, region: weft.Region) -> str:
    """Return where the extents are, what the log last says of them, and what the nodes said last."""
    said = [f"{name}: {line}" for name, node in pool.nodes.items() for line in node.child.lines[-8:]]
    events = pool.command("events").stdout.splitlines()[-60:]
    return "\n".join([str(holders(region)), *events, *said])


def test_killed_lender_is_replaced_during_sort(three: Pool) -> None:
    region = three.cluster.region("far", size=REGION_MIB * MIB, replicas=2)
    assert has_replicas(region, 2)
    child = three.run("sort_far", "far", 3, WEFT_TRANSPORT="tcp")
    child.line_with("sorting 0", DEADLINE_S)
    three.nodes["b"].child.kill()
    child.line_with("right", 2 * DEADLINE_S)
    assert child.wait(DEADLINE_S) == 0
    # A copy that was given up meanwhile is tried again within a minute.
    wait_until(lambda: has_replicas(region, 2, "b"), deadline_s=90, describe_failure=lambda: describe(three, region))
    assert region.info.state == "ready"


def test_reader_fails_over_to_another_replica(three: Pool) -> None:
    content = content_of(REGION_MIB * MIB)
    region = three.cluster.region("data", size=len(content), replicas=2)
    with region.attach("exclusive") as memory:
        memory.write(0, content)
    region.seal()
    with region.attach("read") as memory:
        three.nodes["a"].child.kill()
        assert memory.read(0, len(content)) == content


def test_program_finds_the_copy_when_the_other_lender_ends_too(three: Pool) -> None:
    content = content_of(REGION_MIB * MIB)
    region = three.cluster.region("data", size=len(content), replicas=2)
    first, second = holders(region)[0]
    with region.attach("exclusive", local="8MiB") as memory:
        memory.write(0, content)
        three.nodes[first].child.kill()
        memory.flush()
        wait_until(lambda: has_replicas(region, 2, first), deadline_s=90)
        # The program may know of this one only.
        three.nodes[second].child.kill()
        assert memory.read(0, len(content)) == content


def test_region_stays_usable_when_a_lender_restarts_at_once(three: Pool) -> None:
    region = three.cluster.region("data", size=REGION_MIB * MIB, replicas=2)
    with region.attach("exclusive") as memory:
        memory.write(0, b"kept")
    # The node is back, without its memory, before the coordinator has missed it.
    port = three.nodes["a"].port
    three.nodes["a"].child.kill()
    three.lend("a", port=port)
    wait_until(lambda: has_replicas(region, 2))
    with region.attach("exclusive") as memory:
        assert memory.read(0, 4) == b"kept"


def test_drain_moves_memory_while_a_program_writes(three: Pool) -> None:
    region = three.cluster.region("far", size=REGION_MIB * MIB)
    child = three.run("sort_far", "far", 3, WEFT_TRANSPORT="tcp")
    child.line_with("sorting 0", DEADLINE_S)
    done = three.command("node", "drain", "b", "--wait")
    assert (done.exit_code, "it is safe to shut down" in done.stdout) == (0, True), done.stderr
    assert has_replicas(region, 1, "b")
    three.nodes["b"].child.kill()
    child.line_with("right", 2 * DEADLINE_S)
    assert region.refresh().info.state == "ready"


@pytest.mark.long
@pytest.mark.usefixtures("without_tier")
def test_drain_keeps_flushed_content_until_next_flush(three: Pool) -> None:
    content = content_of(REGION_MIB * MIB)
    region = three.filled("far", content).unseal()
    memory = region.attach("exclusive", local="8MiB")
    memory.numpy()[:] = 1
    command = [sys.executable, "-m", "weft.cli", "node", "drain", "b", "--wait", "--coordinator", three.url]
    environment = {**os.environ, "WEFT_SECRET": three.secret}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as drain:
        assert drain.stderr is not None
        assert "until its writers flush" in drain.stderr.readline()
        memory.detach(flush=False)
        assert drain.wait(DEADLINE_S) == 0
    assert has_replicas(region, 1, "b")
    with region.attach("exclusive") as memory:
        assert memory.read(0, len(content)) == content


def test_drain_reports_regions_without_space_elsewhere(pool: Pool) -> None:
    pool.cluster.region("far", size=96 * MIB).wait_ready()
    failed = pool.command("node", "drain", "b", "--wait")
    assert failed.exit_code == 1
    assert "no other node has free capacity" in failed.stderr
    assert "far (" in failed.stderr
    assert "weft node resume b" in failed.stderr


def test_running_node_is_removed_with_its_memory_only_by_force(pool: Pool) -> None:
    region = pool.cluster.region("far", size=4 * MIB).wait_ready()
    refused = pool.command("node", "remove", "b")
    assert refused.exit_code == 1
    assert "far (1); `weft node drain b --wait` migrates them" in refused.stderr
    assert region.refresh().state == "ready"
    assert pool.command("node", "remove", "b", "--force").exit_code == 0


def test_running_node_is_removed_with_its_objects_only_by_force(own_pool: Pool, tmp_path: Path) -> None:
    flags = ("--name", "a", "--objects", str(tmp_path), "--coordinator", own_pool.url, *own_pool.crew.ports.flags())
    own_pool.crew.start("a", "-m", "weft.agent", *flags).line_with("weft node a lending", DEADLINE_S)
    own_pool.cluster.put(b"results", replicas=1)
    for command in (("remove", "a"), ("drain", "a", "--wait")):
        refused = own_pool.command("node", *command)
        assert (refused.exit_code, "the only copy of 1 object" in refused.stderr) == (1, True), refused.output
    assert own_pool.command("node", "remove", "a", "--force").exit_code == 0


def test_drain_asks_for_a_machine_when_each_other_has_a_replica(pool: Pool) -> None:
    pool.cluster.region("far", size=4 * MIB, replicas=2).wait_ready()
    failed = pool.command("node", "drain", "b", "--wait")
    assert failed.exit_code == 1
    assert "without b the cluster has 1 lender; add a machine" in failed.stderr


def restart(pool: Pool, name: str) -> None:
    """End a node as a service manager does, and start it again."""
    node = pool.nodes[name]
    node.child.process.terminate()
    assert node.child.wait(DEADLINE_S) == 0
    pool.lend(name, port=node.port, drain_ms=20_000)


def test_rolling_restart_loses_nothing(three: Pool) -> None:
    for name in three.nodes:
        restart(three, name)
    content = content_of(REGION_MIB * MIB)
    region = three.filled("data", content)
    for name in three.nodes:
        restart(three, name)
        assert holders(region)
        assert region.info.state == "ready"
    with region.attach("read") as memory:
        assert memory.read(0, len(content)) == content
    for node in three.nodes.values():
        node.child.kill()  # Otherwise the last ones wait for space elsewhere.


def test_region_is_loaded_copied_and_saved(pool: Pool, tmp_path: Path) -> None:
    source, target = tmp_path / "in", tmp_path / "out"
    source.write_bytes(content_of(3 * MIB + 17))
    for command in (
        ("load", str(source), "data/train", "--replicas", "2"),
        ("copy", "data/train", "data/other"),
        ("save", "data/other", str(target)),
        ("unseal", "data/train"),
    ):
        done = pool.command("region", *command)
        assert done.exit_code == 0, done.stderr
    assert target.read_bytes() == source.read_bytes()
    refused = pool.command("region", "save", "data/other", str(tmp_path / "none/out"))
    assert (refused.exit_code, refused.stderr.count("\n")) == (1, 1), refused.stderr
    assert "cannot be written: No such file or directory" in refused.stderr
    with pool.cluster.region("data/train").attach("exclusive") as memory:
        memory.write(0, b"again")
    shown = pool.command("region", "list").stdout
    assert "data/train" in shown
    assert "if this machine fails" in shown
