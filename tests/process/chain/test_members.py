"""Four members on loopback: writes, failures, and what an operator sees."""

import json
import os
import shutil
import signal
import socket
import sqlite3
import stat
from contextlib import closing

import pytest

from harness.chain import DEADLINE_S, RealChain
from harness.ports import free_port
from harness.processes import ROOT
from harness.waiting import wait_until
from tests.process.chain.conftest import register, sizes, weft
from weft.model.errors import BadSignature


def test_writes_survive_a_killed_writer_and_a_wiped_member(chain):
    chain.start()
    for number, member in enumerate(chain.members):
        register(member, f"at-{number}")
        assert f"at-{number}" in sizes(chain.writer()), "the writer has a write when any member acknowledges it"
    first = chain.writer()
    others = [member for member in chain.members if member is not first]
    assert first.url in others[0].ask("/cluster", {"name": "c", "nodes": []}).json()["detail"]
    assert first.ask("/cluster", {"name": "c", "nodes": []}).status_code == 201
    assert "chain of 4 members: 1 more may fail" in weft(others[0], "status").stdout

    first.kill()
    register(others[0], "without-one")
    second = chain.writer(others)
    shown = json.loads(weft(second, "status", "--json").stdout)["chain"]
    assert shown["failures_left"] == 0
    assert [one["address"] for one in shown["members"] if one["role"] == "offline"] == [first.url]

    first.wipe()
    first.start()
    chain.await_all()
    assert chain.agreed_state()["counts"]["objects"] == 5
    assert chain.writer() is second, "replaying its old term does not make a member the writer"
    register(first, "after-the-wipe")


@pytest.mark.long
def test_status_fails_without_a_quorum_and_writes_resume(chain):
    chain.start()
    writer = chain.writer()
    writer.ask("/cluster", {"name": "c", "nodes": []})
    victims = [member for member in chain.members if member is not writer][:2]
    for member in victims:
        member.kill()
    refused = writer.ask("/object/register", {"hash": "late", "size": 1}, **{"weft-request-id": "late"})
    assert refused.status_code == 503
    assert "fewer than 3 of the chain's 4 members" in writer.ask("/health").json()["trouble"]
    status = weft(writer, "status")
    assert status.returncode == 1
    assert "writes fail until 1 more of the chain's 4 members works" in status.stdout
    victims[0].start()
    register(writer, "late")
    register(victims[0], "next")


@pytest.mark.long
def test_hung_or_distrusted_writer_is_replaced(chain):
    chain.start()
    hung = chain.writer()
    hung.child.send_signal(signal.SIGSTOP)
    second = chain.writer([member for member in chain.members if member is not hung])
    register(second, "meanwhile")
    hung.child.send_signal(signal.SIGCONT)
    chain.await_all()
    assert chain.writer() is second
    first, last = [member for member in chain.members if member is not second][:2]
    order = {"term": second.ask("/chain").json()["term"], "signature": "00" * 64}
    assert first.ask("/chain/complaints", order).json()["code"] == BadSignature.code, "the token is not enough"
    assert "run the same command on 1 other member" in weft(first, "chain", "replace-writer").stdout
    assert chain.writer() is second
    done = weft(last, "chain", "replace-writer")
    assert done.stdout == f"{chain.writer().url} is the writer now\n", done.stderr
    assert chain.writer() is not second
    chain.agreed_state()


@pytest.mark.long
def test_stopped_writer_hands_over_without_a_lease(tmp_path):
    with RealChain(tmp_path, WEFT_TERM_LEASE_MS="3600000") as chain:
        chain.found()
        chain.start()
        first = chain.writer()
        cometbft = first.cometbft_pid()
        first.child.terminate()
        assert first.end()[0] == 0
        assert not os.path.exists(f"/proc/{cometbft}")  # noqa: PTH110
        chain.writer([member for member in chain.members if member is not first])


@pytest.mark.long
@pytest.mark.parametrize("victim", ["member", "engine"])
@pytest.mark.parametrize("step", ["vote", "finalize", "append", "checkpoint", "merge", "answer"])
def test_kill_at_each_step_of_a_commit_is_safe(chain, tmp_path, step, victim):
    member, trigger = chain.members[1], tmp_path / "trigger"
    member.program = (str(ROOT / "tests/process/programs/dying_member.py"), str(trigger), step, victim)
    chain.start()
    register(member, "before")
    trigger.touch()
    register(chain.members[0], "during")
    wait_until(lambda: not trigger.exists())
    if victim == "member":
        assert member.end()[0] == -signal.SIGKILL
        member.start()
    else:
        wait_until(lambda: "cometbft exited, and is restarted" in member.log)
    chain.await_all()
    chain.members[2].kill()  # So that the next write needs this member's vote.
    register(member, "after")
    assert chain.agreed_state([chain.members[0], member, chain.members[3]])["counts"]["objects"] == 3
    assert "is rebuilt from the chain" not in member.log


def edit_journal(statement):
    def edit(folder):
        with closing(sqlite3.connect(folder / "cache/journal.sqlite", isolation_level=None)) as connection:
            connection.execute(statement)

    return edit


DAMAGE = {
    "appended row": edit_journal(
        "INSERT INTO batches SELECT position + 1, digest, digest, body FROM batches ORDER BY 1 DESC LIMIT 1"
    ),
    "edited row": edit_journal("UPDATE batches SET body = CAST(replace(body, 'kept', 'evil') AS BLOB)"),
    "no cache": lambda folder: shutil.rmtree(folder / "cache"),
    "no engine": lambda folder: shutil.rmtree(folder / "engine"),
    "torn checkpoint": lambda folder: (folder / "engine/data/weft-checkpoint").write_bytes(bytes(100)),
}


@pytest.mark.long
def test_local_state_is_not_authoritative(chain):
    chain.start()
    member = chain.members[3]
    for number, damage in enumerate(DAMAGE.values()):
        register(member, f"kept-{number}")
        member.kill()
        damage(next((member.directory / "chain").iterdir()))
        member.start()
        chain.await_all()
        chain.agreed_state()
        assert list(sizes(member)) == [f"kept-{earlier}" for earlier in range(number + 1)]


@pytest.mark.long
def test_cometbft_is_private(chain, tmp_path):
    chain.start()
    member = chain.members[0]
    home = next(member.directory.glob("chain/*/engine"))
    assert stat.S_IMODE(home.stat().st_mode) == 0o700
    sockets = {os.readlink(path) for path in (ROOT / f"/proc/{member.cometbft_pid()}/fd").iterdir()}  # noqa: PTH115
    rows = [line.split() for name in ("tcp", "tcp6") for line in (ROOT / f"/proc/net/{name}").read_text().splitlines()]
    listening = [int(row[1][-4:], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets]
    assert listening == [member.engine_port]

    # A CometBFT with the right genesis file, and a key that is not a member's.
    stranger = tmp_path / "stranger"
    shutil.copytree(home / "config", stranger / "config")
    genesis = stranger / "config/genesis.json"
    genesis.write_text(
        json.dumps(json.loads(genesis.read_text()) | {"app_hash": ""})
    )  # That of the application "noop".
    for name in ("node_key.json", "priv_validator_key.json"):
        (stranger / "config" / name).unlink()
    flags = ("--proxy_app", "noop", "--p2p.laddr", f"tcp://127.0.0.1:{free_port()}", "--log_level", "info")
    with chain.cometbft(stranger, *flags) as cometbft:
        wait_until(
            lambda: cometbft.log.count("Reconnecting to peer") >= 6,
            deadline_s=DEADLINE_S,
            describe_failure=lambda: cometbft.log,
        )
        assert "wrong Block.Header.AppHash" not in cometbft.log, "it has received a block"


@pytest.mark.long
def test_cometbft_that_cannot_start_is_quoted(chain):
    member = chain.members[0]
    member.start()
    member.kill()
    next(member.directory.glob("chain/*/engine/data/priv_validator_state.json")).write_text("")
    wait_until(lambda: not is_listening(member.engine_port))
    member.launch()
    assert member.end()[0] != 0
    assert "cometbft keeps failing: Error reading PrivValidator state" in member.log


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.long
def test_events_begin_with_the_chain(chain):
    chain.start()
    register(chain.members[0], "first")
    done = weft(chain.members[0], "events")
    assert (done.returncode, "ObjectRegistered" in done.stdout) == (0, True), done.stderr
    assert "the log starts at position 2" in weft(chain.members[0], "events", "--from", "0").stderr


@pytest.mark.long
def test_member_finds_its_cometbft_without_the_path(chain):
    """As after a reboot, when systemd starts it."""
    chain.start()
    member = chain.members[0]
    member.kill()
    wait_until(lambda: not is_listening(member.engine_port))
    member.env["PATH"] = "/nowhere"
    member.start()
    register(member, "after-a-reboot")
