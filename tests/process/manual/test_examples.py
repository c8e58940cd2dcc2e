"""The examples, run as their first lines say, and commands against a real cluster."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.process.conftest import DEADLINE_S, Pool, content_of
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Crew
from weft.client.transfer_benchmark import measure_transfers
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.model.errors import AttachmentConflict

pytestmark = pytest.mark.process

EXAMPLES = Path(__file__).parents[3] / "examples"


def test_remote_array_example(pool: Pool) -> None:
    child = pool.crew.start("example", str(EXAMPLES / "remote_array.py"), environment={COORDINATOR: pool.url})

    assert child.wait(DEADLINE_S) == 0, child.lines
    assert child.lines[0] == f"{1234567**2} is the square of 1234567"
    assert pool.cluster.regions() == []


@pytest.mark.parametrize(
    ("example", "expected"),
    [
        ("data_loader", ["4096 samples in batches of 64, each once: True"]),
        (
            "larger_than_memory",
            ["the sum of 12,582,912 numbers is correct: True", "at most 16 of 96 MiB are resident: True"],
        ),
        (
            "unchanged_arrays",
            ["801,026 repeat customers", "at most 16 MiB are resident: True"],
        ),
    ],
)
def test_region_example_prints_expected_lines(pool: Pool, example: str, expected: list[str]) -> None:
    environment = {COORDINATOR: pool.url, "WEFT_TRANSPORT": "tcp"}
    child = pool.crew.start("example", str(EXAMPLES / f"{example}.py"), environment=environment)
    assert child.wait(2 * DEADLINE_S) == 0, child.lines
    assert child.lines == expected


def test_access_orders_save_faults(pool: Pool) -> None:
    environment = {COORDINATOR: pool.url, "WEFT_TRANSPORT": "tcp"}
    child = pool.crew.start("example", str(EXAMPLES / "access_orders.py"), environment=environment)
    assert child.wait(2 * DEADLINE_S) == 0, child.lines
    at_random, in_order, by_block, known = (int(line.rpartition(": ")[2].split()[0]) for line in child.lines)
    assert at_random > 2 * max(in_order, known), child.lines
    assert at_random > by_block, child.lines


def test_two_programs_send_buffers(pool: Pool) -> None:
    start = partial(pool.crew.start, environment={COORDINATOR: pool.url})
    waiting = start("receiver", str(EXAMPLES / "send_buffers.py"), "receiver")
    waiting.line_with("waiting", DEADLINE_S)
    sending = start("sender", str(EXAMPLES / "send_buffers.py"), "sender")
    assert (sending.wait(DEADLINE_S), sending.lines) == (0, ["the reply's sum is 2097152"])
    assert waiting.wait(DEADLINE_S) == 0, waiting.lines
    assert waiting.lines[-1] == "received 4194304 bytes from sender; the sum is 1048576"


def test_endpoint_exchange_example(crew: Crew) -> None:
    url = start_coordinator(crew)
    child = crew.start("example", str(EXAMPLES / "endpoint_exchange.py"), environment={COORDINATOR: url})
    assert child.wait(DEADLINE_S) == 0, child.lines
    assert child.lines == [
        "node 1 is at 192.0.2.11:50051 by tcp",
        "node 1 prefers rdma, and is still at 192.0.2.11:50051",
        "nodes 0 and 1: rdma",
        "nodes 0 and 2: tcp",
        "nodes 1 and 2: tcp",
    ]


def test_http_tour() -> None:
    if not shutil.which("curl"):
        pytest.skip("curl is not installed")
    with Crew({"USE_MOCK_DA": "true", "ORCHESTRATORD_CLOUD_PROFILE": "true"}, without=OWN_SETTINGS) as crew:
        environment = {**os.environ, COORDINATOR: start_coordinator(crew)}
        tour = subprocess.run(
            ["sh", EXAMPLES / "http_tour.sh"], env=environment, capture_output=True, text=True, timeout=2 * DEADLINE_S
        )
    assert tour.returncode == 0, tour.stdout + tour.stderr
    assert '"replicas":["tour-1"]' in tour.stdout
    assert '"routing_state":"primary"' in tour.stdout


def test_two_pagers_example(crew: Crew) -> None:
    url = start_coordinator(crew)
    child = crew.start("example", str(EXAMPLES / "pager_two_nodes.py"), environment={COORDINATOR: url})

    assert child.wait(DEADLINE_S) == 0, child.lines
    assert child.lines[0] == "hello from page 3 of node 1"
    assert child.lines[-1] == "page 3 belongs to Remote(node_id=1)"


def test_cache_blocks_example(crew: Crew) -> None:
    child = crew.start("example", str(EXAMPLES / "kv_blocks.py"))

    assert child.wait(DEADLINE_S) == 0, child.lines
    assert child.lines[0] == "decode fetched 24 blocks, 196608 bytes, by ipc"


def test_torch_tensor_example(crew: Crew) -> None:
    pytest.importorskip("torch", reason="torch is not installed; tests/dataplane/test_tensors.py takes the same path")
    child = crew.start("example", str(EXAMPLES / "torch_tensor.py"))

    assert child.wait(2 * DEADLINE_S) == 0, child.lines
    assert child.lines == [
        "worker read weights of 1048576 bytes, by ipc",
        "keeper received a gradient of 2097152 bytes from worker",
    ]


def test_torch_example_without_torch_names_package() -> None:
    path = str(EXAMPLES / "torch_tensor.py")
    program = "import runpy, sys; sys.modules['torch'] = None; runpy.run_path(sys.argv[1], run_name='__main__')"
    done = subprocess.run([sys.executable, "-c", program, path], capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 1
    assert "pip install torch" in done.stderr
    assert done.stderr.count("\n") == 1


def test_transfer_bench_measures_every_size(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    # A thousand rounds of each size would take too long on a CPU that other tests use too.
    monkeypatch.setattr("weft.client.transfer_benchmark._ROUNDS_MAX", 8)
    done = pool.command("bench", "transfer", "--to", "b", "--json")
    assert done.exit_code == 0, done.output
    figures = json.loads(done.stdout)
    assert {figure["operation"] for figure in figures} == {"read", "write"}
    assert [figure["size_bytes"] for figure in figures[:5]] == [8, 64, 512, 4096, 32768]
    carried = {(figure["operation"], figure["transport"]) for figure in figures}
    assert carried == {("read", "ipc"), ("write", "tcp")}, "reads of a local node do not use ipc"
    assert all(figure["p50_us"] <= figure["p99_us"] for figure in figures)
    assert pool.cluster.regions() == []
    refused = pool.command("bench", "transfer", "--to", "nobody")
    assert refused.exit_code == 1
    assert "there is no node 'nobody' in the cluster; its nodes are: a, b" in refused.stderr


def test_transfer_bench_respects_tcp_setting(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    with contextlib.closing(measure_transfers(pool.cluster, "b")) as figures:
        first = next(figures)
    assert (first.operation, first.transport) == ("read", "tcp"), "the setting is ignored"


def test_transfer_bench_reports_dead_node(pool: Pool) -> None:
    pool.nodes["b"].child.kill()
    done = pool.command("bench", "transfer", "--to", "b")
    assert done.exit_code == 1
    assert "node b does not respond at " in done.stderr
    assert pool.cluster.regions() == []


def test_region_create_list_delete_commands(pool: Pool) -> None:
    made = pool.command("region", "create", "scratch", "8MiB")
    assert (made.exit_code, made.stdout) == (0, "region scratch, 8.0 MiB over a, b, is ready\n")

    listed = json.loads(pool.command("region", "list", "--json").stdout)
    assert [region["name"] for region in listed["regions"]] == ["scratch"]

    with pool.cluster.region("scratch").attach("exclusive"):
        refused = pool.command("region", "delete", "scratch")
        assert refused.exit_code == 1
        assert refused.stderr.endswith("; --force closes them and discards their unflushed writes\n")
        assert pool.command("region", "delete", "scratch", "--force").exit_code == 0


def test_region_detach_command_frees_dead_holder(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size="8MiB")
    pool.cluster.ask(pool.cluster.coordinator.attach("scratch", "exclusive", "gone"))
    with pytest.raises(AttachmentConflict, match="weft region detach scratch"):
        region.attach("exclusive")
    wrong = pool.command("region", "detach", "scratch", "--holder", "nobody")
    assert (wrong.exit_code, wrong.stderr) == (
        1,
        "weft: region scratch is not attached by nobody; it is attached by gone\n",
    )

    assert pool.command("region", "detach", "scratch").stdout == "region scratch: closed exclusive by gone\n"
    assert pool.command("region", "detach", "scratch").stdout == "region scratch is not attached\n"
    with region.attach("exclusive"):
        pass


def test_status_shows_nodes_and_regions(pool: Pool) -> None:
    pool.filled("sealed", content_of(1 << 20))

    shown = json.loads(pool.command("status", "--json").stdout)
    assert [member["node_id"] for member in shown["cluster"]["members"]] == ["a", "b"]
    assert shown["endpoints"]["a"]["tcp_port"] == pool.nodes["a"].port
    assert pool.command("status").stdout.count("64.0 MiB") >= 2


def test_too_large_region_is_reported_in_one_line(pool: Pool) -> None:
    refused = pool.command("region", "create", "huge", "1TiB")

    assert refused.exit_code == 1
    assert refused.stderr.count("\n") == 1
    assert "weft node --lend" in refused.stderr
