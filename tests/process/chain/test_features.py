"""Receipts and copies on Celestia in a chain, across a change of the writer; and the demo."""

import sys

import pytest

from harness.chain import RealChain, cometbft_path
from harness.ports import free_port
from harness.processes import Service, environment, run_module
from harness.servers import Coordinator, attempt
from harness.waiting import wait_until
from tests.process.chain.conftest import register, weft
from weft.ledger.cometbft.program import INSTALL

pytestmark = pytest.mark.long


def test_committee_signs_receipts(chain, tmp_path):
    for member in chain.members:
        member.env["WEFT_PEERS"] = ",".join(other.url for other in chain.members if other is not member)
    chain.start()
    chain.members[0].ask("/register", {"id": "n", "zone": "z", "addr": "n:1"}).raise_for_status()
    key = wait_until(lambda: chain.writer().peek("/committee"))["group_key"]
    for workload in ("first", "second"):
        writer = chain.writer()
        writer.ask("/receipts", {"workload": workload, "rf": 1}).raise_for_status()
        (tmp_path / "receipt").write_bytes(writer.ask(f"/receipts/{workload}?wait_ms=15000").content)
        assert weft(writer, "receipt", "verify", str(tmp_path / "receipt"), "--key", key).returncode == 0
        writer.kill()


def test_log_is_rebuilt_from_celestia_after_all_disks_are_lost(tmp_path):
    port = free_port()
    command = (sys.executable, "-m", "weft.testing.celestia", "--port", str(port), "--block-ms", "50")
    with Service("celestia", command, environment(), "listening") as celestia:
        layer = {"DA_RPC_URL": f"http://127.0.0.1:{port}", "DA_AUTH_TOKEN": celestia.start().split()[-1]}
        layer["DA_NAMESPACE"] = "00" * 29
        with RealChain(tmp_path, **layer) as chain:
            chain.found()
            chain.start()
            register(chain.members[0], "first")
            (first := chain.writer()).kill()
            second = chain.writer()
            register(second, "second")
            assert second.ask("/da/post", {"data_hex": "00"}).json()["success"]
            first.start()
            state, secret = chain.agreed_state(), chain.secret
            wait_until(lambda: second.peek("/overview")["ledger"]["available_position"] == state["position"])
            rebuild = lambda: second.ask("/state/rebuild", {"from": "layers"}).json()  # noqa: E731
            wait_until(lambda: rebuild().get("same"), describe_failure=rebuild)
        done = attempt("--data-dir", str(tmp_path / "new"), "--rebuild-from", "layers", WEFT_SECRET=secret, **layer)
        assert state["state_digest"] in done.stdout, done.stdout + done.stderr
        with Coordinator(tmp_path / "new", WEFT_SECRET=secret, **layer) as alone:
            assert alone.get("/state")["counts"]["objects"] == 2


def test_demo():
    done = run_module("weft.cli", "demo", "chain", PATH=cometbft_path())
    assert (done.returncode, "no forged event is in the log" in done.stdout) == (0, True), done.stdout + done.stderr
    without = run_module("weft.cli", "demo", "chain", PATH="/nowhere")
    assert (without.returncode, INSTALL in without.stderr) == (1, True), without.stderr
