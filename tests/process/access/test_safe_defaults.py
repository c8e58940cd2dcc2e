"""What a coordinator, a witness and a node refuse or hide without being asked to."""

import multiprocessing
import os
import pickle
import socket
import stat
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import weft
from harness.chain import RealChain
from harness.processes import environment, run_module
from harness.servers import Coordinator, Server, attempt, emergency_server
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S
from tests.process.releases import package_of
from weft import config
from weft.config.encryption import restored_on_failure
from weft.config.witness import read_witness_settings
from weft.coordinator.exposure import check_credentials
from weft.model.grant import http_token
from weft.runtime.local_user import is_own_user

pytestmark = pytest.mark.process

SECRET = "a secret that is long enough"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to be another user")


@contextmanager
def as_other_user():
    os.seteuid(65_534)
    try:
        yield
    finally:
        os.seteuid(0)


def status_for_other_user(server, path, *headers):
    with as_other_user():
        client = socket.socket()
    with client:
        client.settimeout(DEADLINE_S)
        client.connect(("127.0.0.1", server.port))
        client.sendall("\r\n".join([f"GET {path} HTTP/1.1", "host: localhost", *headers, "", ""]).encode())
        return int(client.recv(4096).split()[1])


def encryption_of(coordinator):
    return coordinator.client.get("/health").headers["weft-encryption"]


@needs_root
def test_loopback_coordinator_serves_other_users_only_with_a_token(tmp_path):
    with Coordinator(tmp_path, WEFT_SECRET=SECRET) as coordinator, socket.socket() as own:
        assert coordinator.client.get("/nodes").status_code == 200
        assert status_for_other_user(coordinator, "/nodes") == 401
        assert status_for_other_user(coordinator, "/nodes", "authorization: Bearer wrong") == 401
        own.connect(("127.0.0.1", coordinator.port))
        assert status_for_other_user(coordinator, "/nodes", f"x-forwarded-for: 127.0.0.1:{own.getsockname()[1]}") == 401
        assert (
            status_for_other_user(coordinator, "/nodes", f"authorization: Bearer {http_token(SECRET.encode())}") == 200
        )


@needs_root
def test_loopback_witness_refuses_other_users(tmp_path):
    with emergency_server(tmp_path) as witness:
        assert (witness.client.get("/blobs").status_code, status_for_other_user(witness, "/blobs")) == (200, 401)


@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_closed_socket_is_nobodys(family, host):
    """The kernel shows it as root's, and its request may still wait to be read."""
    try:
        listener = socket.create_server((host, 0), family=family)
    except OSError:
        pytest.skip(f"needs {host}")
    with listener, socket.create_connection(server := listener.getsockname()[:2]) as client, listener.accept()[0]:
        address = client.getsockname()[:2]
        assert is_own_user(address, server)
        client.close()
        assert not is_own_user(address, server)
        assert not is_own_user(server, (host, 9)), "a listener is no client"


def test_own_user_reaches_a_loopback_coordinator_of_another_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path / "own"))
    config.create_secret(tmp_path / "own")
    with Coordinator(tmp_path / "other") as coordinator, weft.Client(coordinator.url) as client:
        for _ in range(2):
            with pytest.raises(weft.errors.ClusterNotFound):  # It is not Unauthorized.
                client.list_regions()


def test_metrics_of_the_cloud_profile_need_a_token(tmp_path):
    with Coordinator(tmp_path, ORCHESTRATORD_CLOUD_PROFILE="true", LLORCH_API_TOKEN="t" * 40) as coordinator:
        assert coordinator.client.get("/metrics", headers={"accept": "text/plain"}).status_code == 401


@pytest.mark.parametrize("variable", ["WEFT_SECRET", "WEFT_TOKENS"])
def test_new_cluster_for_other_machines_refuses_a_short_credential(tmp_path, variable):
    for _ in range(2):
        refused = attempt("--host", "0.0.0.0", "--port", "0", "--data-dir", str(tmp_path), **{variable: "test"})
        assert (refused.returncode, f"{variable} has fewer than 16" in refused.stderr) == (2, True)
    Coordinator(tmp_path, **{variable: "test"}).kill()
    refused = attempt("--host", "0.0.0.0", "--port", "0", "--data-dir", str(tmp_path), **{variable: "test"})
    assert (refused.returncode, f"{variable} has fewer than 16" in refused.stderr) == (2, True)


def test_witness_for_other_machines_refuses_a_short_token(tmp_path):
    env, flags = {"WEFT_TOKENS": f"{'t' * 16},a"}, {"port": 0, "directory": str(tmp_path), "name": "w"}
    read_witness_settings(env, host="127.0.0.1", **flags)
    with pytest.raises(weft.errors.Misconfigured, match="fewer than 16"):
        read_witness_settings(env, host="0.0.0.0", **flags)


def test_new_chain_refuses_a_short_token(tmp_path):
    with RealChain(tmp_path, WEFT_TOKENS="test") as chain, pytest.raises(AssertionError, match="fewer than 16"):
        chain.found()


def test_member_of_a_chain_refuses_a_short_token(tmp_path):
    env = {"WEFT_SECRET": SECRET, "WEFT_TOKENS": "test"}
    settings = config.read_coordinator_settings(env, host="0.0.0.0", data_dir=str(tmp_path))
    with pytest.raises(weft.errors.Misconfigured, match="WEFT_TOKENS has fewer than 16"):
        check_credentials(settings, is_new=False, is_member=True)


def test_rotation_replaces_the_short_secret_of_a_cluster_that_began_offline(tmp_path):
    assert attempt("--begin-log", "--data-dir", str(tmp_path), WEFT_SECRET="test").returncode == 0
    refused = attempt("--host", "0.0.0.0", "--port", "0", "--data-dir", str(tmp_path), WEFT_SECRET="test")
    assert "`weft secret rotate`" in refused.stderr
    with Coordinator(tmp_path, WEFT_SECRET="test") as local:
        env = {"WEFT_SECRET": "test", "WEFT_COORDINATOR": local.url, "WEFT_DATA_DIR": str(tmp_path)}
        rotated = run_module("weft.cli", "secret", "rotate", "--yes", **env)
        assert rotated.returncode == 0, rotated.stderr
    Coordinator(tmp_path, "--host", "0.0.0.0", WEFT_SECRET="test").kill()


def test_cluster_of_0_5_keeps_its_short_credentials(tmp_path):
    short = {"WEFT_SECRET": "test", "WEFT_TOKENS": "test"}
    Coordinator(tmp_path / "data", PYTHONPATH=str(package_of("02a88b3b", tmp_path)), **short).kill()
    for host in ("127.0.0.1", "0.0.0.0"):
        Coordinator(tmp_path / "data", "--host", host, **short).kill()


@pytest.mark.parametrize(("first", "setting"), [({}, "on"), ({"WEFT_ENCRYPTION": "off"}, "off")])
def test_setting_of_the_first_start_stays(tmp_path, first, setting):
    for variables in (first, {}):
        with Coordinator(tmp_path, **variables) as coordinator:
            assert encryption_of(coordinator) == setting


@pytest.mark.parametrize("is_switched", [False, True])
@pytest.mark.parametrize("setting", ["on", "off"])
def test_journal_that_is_restored_alone_keeps_its_setting(tmp_path, setting, is_switched):
    data, restored = tmp_path / "data", tmp_path / "restored"
    first = "on" if (setting == "on") != is_switched else "off"
    data.mkdir()
    restored.mkdir()
    config.store_encryption(data, SECRET.encode(), is_on=first == "on")
    with Coordinator(data, WEFT_SECRET=SECRET) as coordinator:
        assert coordinator.post("/register", {"id": "n", "zone": "a", "addr": "h:1", "capacity_gb": 1}).is_success
        config.store_encryption(data, SECRET.encode(), is_on=setting == "on")
        wait_until(lambda: encryption_of(coordinator) == setting)
    for path in data.glob("journal.sqlite*"):
        path.copy_into(restored)
    with Coordinator(restored, WEFT_SECRET=SECRET) as coordinator:
        assert (encryption_of(coordinator), [node["id"] for node in coordinator.get("/nodes")]) == (setting, ["n"])


def test_failed_switch_leaves_no_setting(tmp_path):
    with pytest.raises(LookupError), restored_on_failure(tmp_path):  # noqa: PT012
        config.store_encryption(tmp_path, SECRET.encode(), is_on=False)
        raise LookupError
    with Coordinator(tmp_path, WEFT_SECRET=SECRET) as coordinator:
        assert encryption_of(coordinator) == "on"


def test_another_secret_does_not_turn_encryption_off(tmp_path):
    for secret in (SECRET, SECRET * 2):
        with Coordinator(tmp_path, WEFT_SECRET=secret) as coordinator:
            assert encryption_of(coordinator) == "on"


def test_unencrypted_cluster_of_0_5_keeps_its_setting_and_gets_private_files(tmp_path):
    (data := tmp_path / "data").mkdir()
    with Coordinator(data, PYTHONPATH=str(package_of("02a88b3b", tmp_path))) as released:
        assert released.post("/register", {"id": "n", "zone": "a", "addr": "h:1", "capacity_gb": 1}).is_success
    for path in data.glob("journal.*"):
        path.chmod(0o644)
    with Coordinator(data) as coordinator:
        assert (encryption_of(coordinator), [node["id"] for node in coordinator.get("/nodes")]) == ("off", ["n"])
        assert [path.name for path in data.glob("journal.*") if stat.S_IMODE(path.stat().st_mode) & 0o077] == []
        config.store_encryption(data, config.find_secret({}, data), is_on=True)
        wait_until(lambda: encryption_of(coordinator) == "on")
    (data / config.ENCRYPTION_FILE).unlink()
    with Coordinator(data) as coordinator:
        assert encryption_of(coordinator) == "on"


def test_core_dumps_have_no_memory(pool):
    for node in pool.nodes.values():
        process = Path(f"/proc/{node.child.process.pid}")
        [limit] = [line.split()[4] for line in (process / "limits").read_text().splitlines() if "core file" in line]
        assert (limit, int((process / "coredump_filter").read_text(), 16)) == ("0", 0)


def test_validator_keeps_its_first_key_across_a_restart(tmp_path):
    def validator(name, port):
        flags = ("--port", str(port), "--data", str(tmp_path / name))
        return Server(sys.executable, "-m", "weft.ledger.availability.server", "validator", *flags)

    def coordinator(address):
        layers = {"USE_MOCK_DA": "true", "ENABLE_FALLBACK": "true", "FALLBACK_DA_TYPE": "quorum"}
        return Coordinator(tmp_path / "data", QUORUM_VALIDATORS=address, WEFT_DA_CHECK_INTERVAL_MS="100", **layers)

    def layers_of(running):
        return subprocess.run(
            [sys.executable, "-m", "weft.cli", "ledger", "layers", "--json"],
            env=environment(WEFT_COORDINATOR=running.url, WEFT_DATA_DIR=str(running.directory)),
            capture_output=True,
            text=True,
            check=False,
        ).stdout

    with validator("first", 0) as first, coordinator(first.url.partition("#")[0]):
        wait_until((tmp_path / "data" / "validators.json").exists)
    with validator("second", first.port) as second:
        with coordinator(second.url.partition("#")[0]) as restarted:
            wait_until(lambda: "presents" in layers_of(restarted))
        with coordinator(second.url):
            wait_until(lambda: second.url.partition("#")[2] in (tmp_path / "data" / "validators.json").read_text())


def total_of(array):
    return int(array[:].sum())


def test_pickled_handle_has_no_credentials(pool, tmp_path):
    token = http_token(pool.secret.encode())
    with weft.connect(pool.url, secret=pool.secret, token=token) as cluster:
        array = cluster.array("pickled", data=[1, 2, 3])
        handles = pickle.dumps([array, cluster, cluster.region("pickled"), cluster.cache("pickled")])
        assert (pool.secret.encode() in handles, token.encode() in handles) == (False, False)
        assert total_of(pickle.loads(handles)[0]) == 6

        def load(**variables):
            program = "import pickle, sys; print(pickle.load(sys.stdin.buffer)[0][:].sum())"
            env = environment(WEFT_DATA_DIR=str(tmp_path), **variables)
            return subprocess.run(
                [sys.executable, "-c", program], input=handles, env=env, capture_output=True, check=False
            )

        assert load(WEFT_SECRET=pool.secret).stdout == b"6\n"
        for variables in ({}, {"WEFT_SECRET": SECRET}):
            assert b"set WEFT_SECRET for this process" in load(**variables).stderr
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as workers:
            assert workers.submit(total_of, array).result(DEADLINE_S) == 6
