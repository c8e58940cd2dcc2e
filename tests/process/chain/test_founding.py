"""Founding a chain: from nothing, from a cluster of 0.4, and from another chain. What is refused."""

import json
import socket
import sys

import pytest

from harness.chain import RealChain, cometbft_path
from harness.processes import run_module
from harness.servers import Coordinator, attempt
from harness.waiting import wait_until
from tests.process.chain.conftest import register, sizes, weft
from tests.process.coordinator.test_stored_by_earlier_versions import DATA, extract
from tests.process.releases import package_of
from weft.config.chain import stored_chain
from weft.ledger.cometbft.program import INSTALL
from weft.ledger.core.snapshot import parse_snapshot, restore
from weft.ledger.core.state import state_digest

ARRAY = "import numpy, weft; a = weft.connect(timeout=60).array('{}'{}); assert (a[:] == numpy.arange(len(a))).all()"


@pytest.mark.timeout(300)
def test_three_commands_migrate_a_cluster_with_its_data(hosts):
    """The recipe's steps, with encryption. Then the secret is rotated, and the chain is founded again."""
    *members, user = hosts
    ada, path = members[0], ("env", f"PATH={cometbft_path()}", "WEFT_DISCOVERY=off")
    ada.run(*path, "weft", "up", "--lend", "16MiB")
    invitation = f"{ada.run('weft', 'secret', 'show').strip()}@{ada.address}"
    for machine in (members[1], user):
        machine.run(*path, "weft", "up", "--join", invitation, "--lend", "0" if machine is user else "16MiB")
    user.run(
        sys.executable, "-c", ARRAY.format("numbers", ", data=numpy.arange(3 << 20), replicas=1")
    )  # On both lenders.

    keys = [machine.run("weft", "chain", "key").strip() for machine in members]
    assert "with this machine's log at position" in ada.run("weft", "chain", "found", "chain.json", *keys)
    for machine in members:
        machine.run(
            *path, f"WEFT_CHAIN={ada.home}/chain.json", "weft", "up", *["--lend", "8MiB"] * (machine in members[2:])
        )

    def status(machine):
        done = machine.try_run("weft", "status", "--json")
        return json.loads(done.stdout) if done.returncode == 0 else {"chain": {"failures_left": None}}

    wait_until(lambda: (one := status(user))["chain"]["failures_left"] == 1 and one["cluster"]["nodes"] == 5)
    user.run(sys.executable, "-c", ARRAY.format("numbers", ""))
    assert "chain of 4 members: 1 more may fail" in (shown := members[3].run("weft", "status"))
    assert "encryption: on" in shown, shown

    refused = user.try_run("weft", "node", "remove", "dee", "--force")
    assert "is a member of the chain" in refused.stderr
    writer = next(one["address"] for one in status(user)["chain"]["members"] if one["role"] == "writer")
    rotating = next(machine for machine in members if machine.address in writer)
    rotating.run("weft", "secret", "rotate", "--yes")
    assert (
        len({machine.run("weft", "secret", "show") for machine in hosts} - {invitation.partition("@")[0] + "\n"}) == 1
    )

    for machine in members[1:]:
        machine.run("weft", "chain", "pause")
    ada.run("weft", "chain", "found", "second.json", *keys)
    for machine in members:
        machine.run(*path, f"WEFT_CHAIN={ada.home}/second.json", "weft", "up")
    (ada.home / "second.json").unlink()
    members[3].run("weft", "down")
    user.run(sys.executable, "-c", ARRAY.format("more", ", data=numpy.arange(10)"))
    members[3].run(*path, "weft", "up")  # The data directory remembers the chain.
    members[1].run("weft", "up", "--restart")
    wait_until(lambda: status(user)["chain"]["failures_left"] == 1)
    user.run(sys.executable, "-c", ARRAY.format("numbers", ""))


def test_chain_is_founded_from_a_data_directory_of_0_4(tmp_path):
    with RealChain(tmp_path) as chain:
        first = chain.members[0]
        with Coordinator(first.directory, PYTHONPATH=str(package_of("9bf4d955", tmp_path))) as released:
            assert released.get("/health")["version"] == "0.4.0"
            for name in ("before-a-snapshot", "after-it"):
                released.post("/state/snapshot", {})
                released.post("/object/register", {"hash": name, "size": 4}, **{"weft-request-id": name})
            assert "is held by process" in weft(first, "chain", "found", "x", *formatted(chain), WEFT_CHAIN="").stderr
            before = released.get("/state")
        assert f"position {before['position']};" in chain.found()
        chain.start()
        assert chain.agreed_state()["cluster_id"] == before["cluster_id"]
        assert sizes(chain.members[3]) == {"before-a-snapshot": 4, "after-it": 4}
        register(chain.members[3], "in-the-chain")


def test_chain_of_0_5_is_upgraded_by_founding_again(tmp_path):
    """Its four members were killed after two objects were registered. `state.json` is their last `GET /state`."""
    extract(DATA / "chain" / "02a88b3b.tar.xz", tmp_path)
    before = json.loads((tmp_path / "state.json").read_text())
    with RealChain(tmp_path) as chain:
        first, last = chain.members[0], chain.members[3]
        for command in ("coordinator", "up"):
            assert "`weft chain found NEW.json` on the last" in weft(last, command, WEFT_CHAIN="").stderr

        same = weft(last, "chain", "found", str(tmp_path / "same.json"), WEFT_CHAIN="")
        assert "WEFT_CHAIN=same.json weft up --restart" in same.stdout, same.stderr
        old, new = stored_chain(first.directory), stored_chain(last.directory)
        assert [(one.key, one.address) for one in new.members] == [(one.key, one.address) for one in old.members]
        assert state_digest(restore(parse_snapshot(new.snapshot, new.position))).hex() == before["state_digest"]

        chain.found()  # With ports that are free now.
        chain.start()
        assert chain.agreed_state()["cluster_id"] == before["cluster_id"]
        assert sizes(chain.members[2]) == {"before-a-snapshot": 3, "after-it": 4}
        register(last, "with-the-new-rules")


@pytest.mark.long
def test_chain_is_founded_from_a_shared_journal_once_nobody_writes_it(tmp_path, postgres_server):
    journal = {"WEFT_JOURNAL": f"{postgres_server.url}?schema=founding", "WEFT_SECRET": "s" * 40}
    with RealChain(tmp_path) as chain:
        first, found = chain.members[0], ("chain", "found", str(chain.file), *formatted(chain))
        with Coordinator(first.directory, **journal) as writer:
            writer.post("/object/register", {"hash": "kept", "size": 1}).raise_for_status()
        assert "set WEFT_JOURNAL as then" in weft(first, *found).stderr
        with Coordinator(tmp_path / "other", **journal) as other:
            wait_until(lambda: other.get("/health")["role"] == "writer")
            assert "another coordinator is writing" in weft(first, *found, **journal).stderr
        assert weft(first, *found, **journal).returncode == 0
        (first.directory / "secret").unlink(missing_ok=True)
        chain.start()
        assert sizes(chain.members[2]) == {"kept": 1}


@pytest.mark.long
def test_members_change_by_founding_again(tmp_path):
    with RealChain(tmp_path, (None,) * 5) as chain:
        new, old_file = chain.members.pop(), tmp_path / "old.json"
        chain.found()
        chain.start()
        register(chain.members[1], "first")
        chain.agreed_state()
        old_file.write_bytes(chain.file.read_bytes())
        for member in chain.members:
            member.kill()
        chain.members[3].client.close()
        chain.members[3] = new
        chain.found()
        chain.start()
        register(new, "second")
        assert chain.agreed_state()["counts"]["objects"] == 2
        chain.members[0].kill()
        assert "writes would be lost" in weft(chain.members[0], "coordinator", WEFT_CHAIN=str(old_file)).stderr


def formatted(chain):
    return [member.formatted for member in chain.members]


def test_wrong_founding_is_refused(tmp_path):
    def key(name, *flags):
        done = run_module("weft.cli", "chain", "key", "--host", *flags, WEFT_DATA_DIR=str(tmp_path / name))
        return done.stdout.strip()

    a, b, c, d, e = (key(name, name) for name in "abcde")
    for members, words in (
        ((a, b, c), "a chain has 4 to 16 members, not 3"),
        ((a, b, c, c.replace("@c", "@d")), "its own key"),
        ((a, b, c, d.replace("@d", "@c")), "its own two ports"),
        ((a, b, c, d.replace("@d", "@localhost")), "cannot reach a loopback address"),
        ((a, b, c, d[1:]), "is not a member"),
        ((b, c, d, e), "this machine must be a member"),
    ):
        done = run_module(
            "weft.cli", "chain", "found", str(tmp_path / "file"), *members, WEFT_DATA_DIR=str(tmp_path / "a")
        )
        assert (done.returncode, words in done.stderr) == (1, True), done.stderr
        assert not list(tmp_path.glob("**/chain.json")) + list(tmp_path.glob("file"))

    run_module("weft.cli", "chain", "found", str(tmp_path / "file"), a, b, c, d, WEFT_DATA_DIR=str(tmp_path / "a"))
    (tmp_path / "cometbft").write_text("#!/bin/sh\necho 1.0.1\n")
    (tmp_path / "cometbft").chmod(0o755)
    (tmp_path / "cut").write_bytes((tmp_path / "file").read_bytes()[:-9])
    (tmp_path / "huge").write_text((tmp_path / "file").read_text().replace('"founded_ms":', '"founded_ms":99999999'))
    env = {"WEFT_CHAIN": str(tmp_path / "file"), "WEFT_DATA_DIR": str(tmp_path / "b"), "PATH": "/nowhere"}
    flags = ("--host", "127.0.0.1", "--port", "0")
    for changes, more, words in (
        ({"WEFT_SECRET": "s" * 40}, (), "the secret of another cluster"),
        ({}, (), INSTALL),
        ({"PATH": str(tmp_path)}, (), "reports version '1.0.1'"),
        ({"WEFT_DATA_DIR": str(tmp_path / "e")}, (), "this machine is not a member"),
        ({"WEFT_CHAIN": str(tmp_path / "cut")}, (), "is not a chain file"),
        ({"WEFT_CHAIN": str(tmp_path / "huge")}, (), "is not a chain file"),
        ({"WEFT_JOURNAL": "nats://db?monitor=none"}, (), "unset WEFT_JOURNAL"),
        ({"WEFT_ACK": "available"}, (), "unset WEFT_ACK"),
        ({}, ("--begin-log",), "its journal is only a cache"),
    ):
        done = attempt(*flags, *more, **env | changes)
        assert (done.returncode, words in done.stderr) == (2, True), done.stderr


def test_taken_engine_port_is_named(chain):
    member = chain.members[0]
    with socket.create_server(("127.0.0.1", member.engine_port)):
        assert f"cannot listen on 127.0.0.1:{member.engine_port}" in weft(member, "coordinator").stderr
