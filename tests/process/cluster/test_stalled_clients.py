"""A coordinator and a lender in 512 MiB survive stalled and oversized requests on all connections, and serve others."""

import secrets
import shutil
import sys

import pytest

import weft
from harness.cgroups import control_group, limit_file
from harness.ports import free_port
from harness.processes import Service, environment
from harness.servers import Coordinator, Server
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, PROGRAMS
from weft.api.server.server import MEMORY_PER_CONNECTION

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

LIMIT_BYTES = 512 * MIB
SECRET = secrets.token_hex(32)


@pytest.fixture
def confined():
    """The start of a command that runs Python in a cgroup."""
    with control_group() as folder:
        limit_file(folder).write_text(str(LIMIT_BYTES))
        yield "sh", "-c", f'echo $$ >{folder}/cgroup.procs && exec "$@"', "sh", sys.executable


def stalling(*arguments, **variables):
    command = (sys.executable, str(PROGRAMS / "stalling.py"), *map(str, arguments))
    return Service("stalling", command, environment(WEFT_SECRET=SECRET, **variables), "stalled")


def keep_asking(clients, ask):
    """Call `ask` while the clients begin to stall, and afterwards."""
    clients.launch()
    wait_until(lambda: ask() or clients.is_ready or not clients.is_alive, deadline_s=10 * DEADLINE_S)
    assert clients.is_ready, clients.log
    ask()


def test_coordinator(confined, tmp_path):
    command = (*confined, "-m", "weft.coordinator", "--port", "0", "--data-dir", str(tmp_path))
    with (
        Server(*command, WEFT_SECRET=SECRET) as coordinator,
        weft.connect(coordinator.url, secret=SECRET, timeout=3 * DEADLINE_S) as cluster,
        stalling("http", coordinator.port, LIMIT_BYTES // MEMORY_PER_CONNECTION + 200) as clients,
    ):
        keep_asking(clients, lambda: cluster.health() and None)
        assert (coordinator.is_alive, "Traceback" in coordinator.log) == (True, False)


@pytest.mark.parametrize("encryption", ["on", "off"])
def test_lender(confined, tmp_path, encryption):
    if encryption == "on" and not shutil.which("openssl"):
        pytest.skip("needs openssl")
    port, settings = free_port(), {"WEFT_SECRET": SECRET, "WEFT_ENCRYPTION": encryption, "WEFT_TRANSPORT": "tcp"}
    with Coordinator(tmp_path, **settings) as coordinator:
        command = (*confined, "-m", "weft.agent", "--lend", "64MiB", "--name", "ada", "--port-first", str(port))
        variables = environment(WEFT_COORDINATOR=coordinator.url, WEFT_DATA_DIR=str(tmp_path), **settings)
        with (
            Service("node", command, variables, " lending ") as node,
            weft.connect(coordinator.url, secret=SECRET) as cluster,
        ):
            node.start()
            cluster.array("kept", 32 * MIB, "u1")[:] = 7

            def read():
                with weft.connect(coordinator.url, secret=SECRET, outage_timeout=DEADLINE_S) as newcomer:
                    assert (newcomer.array("kept")[:: 4 << 10] == 7).all()

            cluster_id = cluster.ask(cluster.coordinator.cluster_id()).hex()
            with stalling("wire", port, 300, cluster_id, WEFT_ENCRYPTION=encryption) as clients:
                keep_asking(clients, read)
                assert int(clients.log.split()[-1]) > 200, "the stalling clients were not admitted"
            assert node.is_alive
