"""`weft secret rotate`: members continue, and the old secret opens nothing."""

import pickle
import signal
import socket
import ssl
import struct
import time
from pathlib import Path

import httpx
import pytest

import weft
from harness.waiting import wait_until
from tests.chaos.driver import run
from tests.chaos.rotation import Rotation
from tests.chaos.workload import Sizes
from tests.process.conftest import DEADLINE_S, PROGRAMS, stop
from tests.process.coordinator.test_failover import PAGER_IN_C
from tests.process.transfers.test_c_and_python import built_libweft
from weft import config
from weft.dataplane.encryption import coordinator_authority
from weft.model.errors import BadToken, WeftError, WrongSecret
from weft.model.grant import http_token, read_only_token
from weft.model.keyring import Phase, serial_of

pytestmark = [pytest.mark.process, pytest.mark.timeout(240, func_only=True)]


def status_with(site, token):
    return httpx.get(f"{site.url}/regions", headers={"authorization": f"Bearer {token}"}, trust_env=False).status_code


REFUSED = 1


def is_shared(node, grant, incarnation):
    """Whether a lender hands out the memory of extent 0 for this grant, on the socket that any local user can see."""
    inodes = {path.readlink().name for path in Path(f"/proc/{node.child.pid}/fd").iterdir() if path.exists()}
    rows = [line.split() for line in Path("/proc/net/unix").read_text().splitlines() if "@weft-near-" in line]
    (name,) = {row[-1] for row in rows if f"socket:[{row[6]}]" in inodes and row[5] == "01"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.settimeout(DEADLINE_S)
        connection.connect("\0" + name[1:])
        connection.recv(4096)
        connection.send(struct.pack("<IQQQ", 0, incarnation, 1, 1) + grant)
        return connection.recv(4096)[0] != REFUSED


@pytest.mark.parametrize("encryption", ["on", "off"])
def test_old_secret_is_refused_by_every_listener(site, encryption):
    site.settings["WEFT_ENCRYPTION"] = encryption
    site.coordinate(WEFT_TOKENS=f"my-own-token,{http_token(site.old.encode())}")
    node, token = site.lend("bob"), http_token(site.old.encode())
    program = site.start("bob", str(PROGRAMS / "across_rotation.py"), "member")
    metadata = bytes.fromhex(program.line_with("listening at", DEADLINE_S).split()[-1])
    with (
        weft.connect(site.url, secret=site.old, timeout=5) as outsider,
        weft.Client(site.url, token="my-own-token") as operator,
        weft.Endpoint(secret=site.old) as endpoint,
        httpx.stream("GET", f"{site.url}/events", headers={"authorization": f"Bearer {token}"}) as stream,
    ):
        array, cache = outsider.array("x", data=[1, 2]), outsider.cache("c")
        cache.write("key", b"value")
        grant = operator.grant_array("x", holder="outsider").grant
        incarnation = int(outsider.describe().members[0].incarnation, 16)
        assert (array[0], cache.read("key"), is_shared(node, grant, incarnation)) == (1, b"value", True)
        assert [status_with(site, one) for one in (token, read_only_token(token))] == [200, 200]
        endpoint.connect(metadata).close()
        connector = outsider.connector()

        site.rotate()

        new = http_token(site.secret().encode())
        tokens = (token, read_only_token(token), new, "my-own-token")
        assert [status_with(site, one) for one in tokens] == [401, 401, 200, 200]
        with pytest.raises((httpx.ReadError, httpx.RemoteProtocolError)):
            stream.read()
        trusting = ssl.create_default_context(cadata=coordinator_authority(site.old.encode()))
        trusting.check_hostname = False
        with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
            httpx.get(site.url.replace("http", "https") + "/health", verify=trusting)
        with pytest.raises(BadToken, match="weft secret set"):
            outsider.regions()
        for use in (lambda: array[0], lambda: array.__setitem__(0, 7)):
            with pytest.raises(WeftError, match="secret"):
                use()
        assert cache.read("key") is None
        for connect in (lambda: connector.connect("bob"), lambda: endpoint.connect(metadata)):
            with pytest.raises(WrongSecret):
                connect()
        assert not is_shared(node, grant, incarnation)
        assert is_shared(node, operator.grant_array("x", holder="member").grant, incarnation)
    with weft.connect(site.url, secret=site.secret()) as member:
        assert (member.array("x")[:].tolist(), member.cache("c").read("key")) == ([1, 2], b"value")


def test_programs_follow_two_rotations_however_they_got_the_secret(site):
    site.coordinate(WEFT_SECRET=site.old)
    site.lend("bob")
    path = str(PROGRAMS / "across_rotation.py")
    programs = [
        site.start("bob", path, "stopped", WEFT_TRANSPORT="tcp"),
        site.start("bob", path, "argument", site.old),
        site.start("ada", path, "variable", WEFT_SECRET=site.old, WEFT_TRANSPORT="tcp"),
    ]

    def use_everything():
        for program in programs:
            program.say("")
            program.line_with("round", DEADLINE_S)

    use_everything()
    for serial in (1, 2):
        stop(programs[0])
        assert f"coordinator {site.url}: put the new secret into WEFT_SECRET" in site.rotate()
        assert serial_of((site.directory("bob") / "secret").read_bytes().strip()) == serial
        programs[0].process.send_signal(signal.SIGCONT)
        use_everything()
    site.coordinator.kill()
    site.coordinate(WEFT_SECRET=site.old)
    assert status_with(site, http_token(site.old.encode())) == 401
    use_everything()


def test_pager_in_c_and_rdma_connections_follow(site, slot, tmp_path):
    (tmp_path / "device").touch()
    site.coordinate()
    site.lend("bob", **slot)
    with weft.Client(site.url, token=http_token(site.old.encode())) as client:
        client.register_node(node_id=0, hostname="c", ip_address="127.0.0.1", cpu_count=1, memory_mb=1)
    site.start("bob", "-c", PAGER_IN_C, str(built_libweft()), site.url).line_with("joined", DEADLINE_S)
    load = site.start("bob", str(PROGRAMS / "steady_load.py"), "load", "mapping", **slot)
    wait_until((site.crew.folder / "load.rounds").exists)
    site.rotate()
    with weft.connect(site.url, secret=site.secret()) as cluster:
        assert cluster.endpoints().endpoints["bob"].transport_type == "rdma"
        began_s = time.monotonic()
        wait_until(lambda: 1_000 * (time.monotonic() - began_s) > cluster.describe().members[0].last_beat_ms_ago)
    load.say("")
    assert load.wait(DEADLINE_S) == 0


def test_impostors_neither_get_nor_rotate_the_secret(site):
    site.coordinate()
    site.lend("bob").child.end()
    site.lend("cyd")
    site.lend("thief", name="bob")
    site.lend("eve")
    assert "run this on the machine of the coordinator" in site.weft("eve", "secret rotate --yes", status=1)
    for flags in ("--yes", "--to bob,cyd"):
        assert "bob has presented several keys" in site.rotate(flags, status=1)
    assert site.secret() == site.old
    assert "is not responding" in site.rotate(f"--to {site.key('bob')},cyd", status=1)
    receiving, _, others = site.rotate(f"--to {site.key('bob')},cyd --force").partition("These do not:")
    assert site.key("cyd") in receiving
    assert site.key("thief") in others
    assert site.secret("cyd") == site.secret() != site.old
    assert [path for machine in ("thief", "eve") for path in site.directory(machine).glob("*.keyring")] == []
    published = site.weft("ada", "events --json") + site.weft("ada", "secret status --json")
    assert site.secret()[:64] not in published + "".join(site.coordinator.lines)


def test_machine_that_is_left_behind_catches_up_with_its_memory(site):
    site.coordinate()
    node = site.lend("bob")
    with weft.connect(site.url, secret=site.old) as cluster:
        cluster.array("x", data=[1, 2])
    assert "list the machines that you trust" in site.rotate("", status=1)
    assert "regions have memory on bob" in site.rotate(f"--to {site.key('ada')}", status=1)
    command = site.start("ada", "-m", "weft.cli", "secret", "rotate", "--yes", "--timeout", "5")
    wait_until(lambda: any(site.directory("bob").glob("*.keyring")))
    stop(node.child)
    assert command.wait(DEADLINE_S) == 1
    assert "node bob did not confirm" in command.last_line
    assert "node bob: locked out; to let it back in, run `weft secret set`" in site.rotate(f"--to {site.key('ada')}")
    node.child.process.send_signal(signal.SIGCONT)
    for wrong in (site.old, site.secret()[:-1], site.secret()[:64], ""):
        assert "not a newer secret" in site.weft("bob", "secret set", typed=wrong, status=1)
    site.weft("bob", "secret set", typed=site.weft("ada", "secret show"))
    with weft.connect(site.url, secret=site.secret()) as cluster:
        wait_until(lambda: cluster.describe().members[0].last_beat_ms_ago < 1_000)
        assert list(cluster.array("x")) == [1, 2]


def test_replicas_replace_a_lender_that_is_locked_out(site, monkeypatch):
    site.coordinate()
    for machine in ("bob", "cyd"):
        site.lend(machine)
    monkeypatch.setenv("WEFT_DATA_DIR", str(site.directory("ada")))
    with weft.connect(site.url, secret=site.old) as cluster:
        array, pickled = cluster.array("x", 4 << 20, "u1", replicas=2), pickle.dumps(cluster)
        command, rounds = site.start("ada", "-m", "weft.cli", "secret", "rotate", "--to", "cyd", "--force"), 0
        while command.process.poll() is None:
            cluster.array("x")[:] = (rounds := rounds + 1) % 256
            assert (array[:] == rounds % 256).all()
            time.sleep(0.1)
        assert command.wait(DEADLINE_S) == 0
        array[:] = 7
    with pickle.loads(pickled) as worker:
        assert (worker.array("x")[:] == 7).all()


def test_lender_is_killed_in_every_phase(site, monkeypatch):
    site.coordinate()
    site.lend("bob")
    victim = site.lend("cyd")
    monkeypatch.setenv("WEFT_DATA_DIR", str(site.directory("ada")))

    def has_entered(phase):
        keyring = config.read_keyring(site.directory("cyd"), site.old.encode())
        return serial_of(keyring.newest) == 1 and keyring.phase.has_reached(phase)

    with weft.connect(site.url) as cluster:
        array = cluster.array("x", (len(Phase), 1 << 20), "u1", replicas=2)
        command = site.start("ada", "-m", "weft.cli", "secret", "rotate", "--yes")
        for row, phase in enumerate(Phase):
            wait_until(lambda phase=phase: has_entered(phase))
            victim.child.kill()
            victim = site.lend("cyd")
            array[row] = row + 1
        assert command.wait(DEADLINE_S) == 0
        assert site.secret("cyd") == site.secret() != site.old
        assert (array[:].T == [1, 2, 3, 4]).all()


@pytest.mark.timeout(600)
def test_rotation_with_three_coordinators_survives_kills():
    """The short form of `make chaos`."""
    run(Rotation, 1, Sizes(rotations=1))
