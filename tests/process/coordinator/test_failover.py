"""Nodes, programs and commands find the writer among several coordinators."""

import json
import re
import secrets
import signal
from pathlib import Path

import pytest

import weft
from harness.journal_servers import PostgresServer
from harness.network import machines
from harness.servers import emergency_server
from harness.waiting import wait_until
from tests.chaos.driver import run
from tests.chaos.outage import Outage
from tests.chaos.workload import Sizes
from tests.process.conftest import DEADLINE_S, run_command
from tests.process.coordinator.test_terms import Candidate, start  # noqa: F401 - a fixture
from tests.process.transfers.test_c_and_python import built_libweft
from weft import config
from weft.cli.demo.cluster import start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.model.errors import Unreachable

pytestmark = pytest.mark.process
on_nats = pytest.mark.parametrize("start", ["nats"], indirect=True)

RECIPE = Path(__file__).parents[3] / "docs/recipes/run-three-coordinators.md"
PAGER_IN_C = """
import ctypes, mmap, sys
library = ctypes.CDLL(sys.argv[1])
library.weft_join_pager.restype = ctypes.c_void_p
memory = mmap.mmap(-1, 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
base = ctypes.byref(ctypes.c_char.from_buffer(memory))
assert library.weft_join_pager(base, ctypes.c_size_t(4096), 0, 1, sys.argv[2].encode())
print("joined", flush=True)
sys.stdin.read()
"""


@pytest.fixture
def pair(start, tmp_path, monkeypatch):  # noqa: F811
    """The writer, a follower that it knows, and a crew with a lender that was told of the writer only."""
    writer, follower = start(lease_ms=3_000), start(lease_ms=3_000)
    wait_until(lambda: follower.url in writer.client.get("/health").headers["weft-coordinators"])
    settings = {"WEFT_SECRET": writer.settings["WEFT_SECRET"], "WEFT_DATA_DIR": str(tmp_path / "machine")}
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    with Crew(settings, without=OWN_SETTINGS) as crew:
        start_node(crew, "a", writer.url, 16 << 20)
        yield writer, follower, crew


@on_nats
@pytest.mark.parametrize("death", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "silent"])
def test_lender_and_programs_follow_a_failover(pair, death):
    writer, follower, _ = pair
    with weft.connect(writer.url, timeout=DEADLINE_S) as running:
        running.array("before", data=[1, 2])
        writer.child.send_signal(death)
        assert running.array("after", data=[3, 4]).sum() == 7
    with weft.connect(writer.url, timeout=DEADLINE_S) as new:
        assert new.array("before").sum() == 3
    assert follower.writes()
    writer.kill()
    with weft.Client(writer.url, timeout=0.5) as monitor, pytest.raises(Unreachable):
        monitor.show_health()


@on_nats
def test_follower_and_list_give_the_writers_answer(pair):
    writer, follower, _ = pair
    assert follower.get("/cluster")["members"][0]["lend_bytes_max"] == 0
    for url in (follower.url, f"127.0.0.1:9, {follower.url}"):
        listed = run_command(url, writer.settings["WEFT_SECRET"], "status", "--json")
        assert f'"lend_bytes_max": {16 << 20}' in json.dumps(json.loads(listed.output))


@on_nats
def test_pager_in_c_follows_a_failover(pair, tmp_path):
    writer, follower, crew = pair
    node = {"node_id": 0, "hostname": "c", "ip_address": "127.0.0.1", "cpu_count": 1, "memory_mb": 1}
    writer.post("/nodes", node).raise_for_status()
    arguments = ("-c", PAGER_IN_C, str(built_libweft()), f"127.0.0.1:9,{writer.url}")
    crew.start("pager", *arguments, environment={"WEFT_DATA_DIR": str(tmp_path / "new")}).line_with(
        "joined", DEADLINE_S
    )
    writer.kill()
    wait_until(follower.writes)
    silences = [0]

    def has_sent_heartbeat():
        silences.extend(
            one["last_beat_ms_ago"] or 0 for one in follower.get("/cluster")["members"] if one["node_id"] == 0
        )
        return silences[-1] < silences[-2]

    wait_until(has_sent_heartbeat)


@on_nats
def test_follower_adopts_the_writers_encryption(pair, tmp_path):
    writer, follower, _ = pair
    for setting in ("on", "off"):
        config.store_encryption(tmp_path / "0", writer.settings["WEFT_SECRET"].encode(), is_on=setting == "on")
        wait_until(lambda: follower.client.get("/health").headers["weft-encryption"] == setting)  # noqa: B023


@on_nats
def test_coordinator_that_restarts_alone_still_names_the_others(pair, tmp_path):
    writer, follower, _ = pair
    saved = tmp_path / "0" / "coordinators.json"
    wait_until(lambda: saved.exists() and follower.url in saved.read_text())
    follower.kill()
    writer.kill()
    alone = Candidate(tmp_path / "0", **writer.settings)
    wait_until(alone.writes)
    assert follower.url in alone.client.get("/health").headers["weft-coordinators"]


@on_nats
def test_engine_outlasts_a_failover_and_fails_placements_while_its_coordinator_is_down(start, tmp_path):  # noqa: F811
    (engines := tmp_path / "engines").mkdir()
    first = start()
    # Any server that responds to `GET /health` will do.
    with emergency_server(tmp_path / "engine") as engine:
        (engines / "pool-0-r0.json").write_text(json.dumps({"url": engine.url, "slots_total": 2}))
        settings = {**first.settings, "ORCHD_RUNTIME_DIR": str(engines)}
        owner = Candidate(tmp_path / "owner", **settings)

        def placed_at(writer):
            return writer.post("/v2/placements", {}).json().get("url", "refused")

        def count_reports():
            metrics = first.client.get("/metrics", headers={"accept": "text/plain"}).text
            return float(re.search(r'report_coordinator_engines",status="200"\} (\S+)', metrics)[1])

        wait_until(lambda: placed_at(first) == engine.url)
        owner.kill()
        reports_before, heir = count_reports(), start()
        wait_until(lambda: count_reports() > reports_before + 1)  # So the first reply has arrived.
        first.kill()
        wait_until(heir.writes)
        assert placed_at(heir) == "refused"
        Candidate(tmp_path / "owner", **settings)
        wait_until(lambda: placed_at(heir) == engine.url)


@pytest.mark.timeout(300)
def test_recipe_survives_the_loss_of_its_writer(tmp_path):
    setup, join = re.findall(r"```\n(.*?)```", RECIPE.read_text(), re.DOTALL)[:2]
    with machines(tmp_path, "ada", "bob", "cyd", "dee") as (*three, dee), PostgresServer(machine=dee) as database:
        secret, journal = secrets.token_hex(32), f"postgres://weft@{dee.address}:{database.port}/postgres"
        setup = re.sub(r"postgres://\S+", journal, setup.replace("=SECRET", f"={secret}"))
        for machine in three:
            machine.run("sh", "-ec", setup.replace("ADDRESS", machine.address))
        dee.run("sh", "-ec", join.replace("SECRET@ada", f"{secret}@{three[0].address}"))
        dee.run("python", "-c", "import weft; weft.connect().array('x', data=[1, 2], replicas=2)")
        three[0].run("ip", "link", "set", "eth0", "down")
        assert "encryption: on" in dee.run("weft", "status")
        dee.run("python", "-c", "import weft; assert weft.connect(timeout=40).array('x').sum() == 3")
        for named, is_ignored in [(journal, False), (f"{journal}2", True)]:
            again = three[1].try_run("env", f"WEFT_SECRET={secret}", f"WEFT_JOURNAL={named}", "weft", "up")
            assert (again.returncode, "WEFT_JOURNAL is not in use" in again.stderr) == (0, is_ignored), again.stderr
        assert "the cluster continues" in three[1].run("env", f"WEFT_SECRET={secret}", "weft", "down", "--force")


@pytest.mark.timeout(600)
def test_programs_survive_a_failover_an_outage_and_restarts():
    """The short form of `make chaos`."""
    run(Outage, 1, Sizes(outage_s=15), ("kill-host-silently", "cut-network", "restart-lender"))
