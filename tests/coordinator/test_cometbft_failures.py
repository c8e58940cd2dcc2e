"""A CometBFT that keeps failing is reported with the right remedy, and its log is pruned."""

import io

import pytest

from weft.ledger.cometbft import process
from weft.ledger.cometbft.admission import STALL_S, Admission
from weft.ledger.cometbft.wal import WalPruner
from weft.model.errors import Failed
from weft.runtime.telemetry import Log
from weft.testing.chain_machines import new_chain


@pytest.mark.parametrize(("cause", "advises_deleting"), [("no space left on device", False), ("corrupted", True)])
async def test_only_damaged_data_is_to_be_deleted(tmp_path, monkeypatch, cause, advises_deleting):
    monkeypatch.setattr(process, "_RESTART_S", 0)
    (program := tmp_path / "cometbft").write_text(f"#!/bin/sh\necho 'ERROR: write data/blockstore.db: {cause}'\n")
    program.chmod(0o700)
    chain = new_chain([f"http://127.0.0.1:{number}" for number in range(1, 5)])
    with pytest.raises(Failed, match=cause) as raised:
        await process.CometBftProcess(str(program), tmp_path, chain, chain.members[0], Log(io.StringIO(), int)).run(
            None
        )
    assert (f"delete {tmp_path}" in raised.value.message) == advises_deleting


def test_log_keeps_what_follows_the_last_block(tmp_path):
    (folder := tmp_path / "data/cs.wal").mkdir(parents=True)
    pruner = WalPruner(tmp_path)

    def prune(height, *added):
        for name in added:
            (folder / name).touch()
        pruner.prune(height)
        return sorted(path.name for path in folder.iterdir())

    assert prune(7, "wal", "wal.999") == ["wal", "wal.999"]
    assert prune(8, "wal.1000") == ["wal", "wal.1000", "wal.999"]
    assert prune(9) == ["wal", "wal.1000"]
    assert prune(10) == ["wal", "wal.1000"]
    assert prune(11) == ["wal"]


def test_stalled_sync_tries_each_connected_peer_alone():
    admission = Admission("abc")

    def admitted():
        return "".join(one for one in "abcd" if one in admission)

    def stalls(connected, height=5, later_height=5):
        assert not admission.needs_restart(height, connected, 0)
        return admission.needs_restart(later_height, connected, STALL_S)

    assert not stalls(""), "a restart finds no more peers"
    assert not stalls("ac", later_height=6)
    assert admitted() == "abc"
    for connected, following in (("ac", "c"), ("", "a"), ("a", "abc"), ("bc", "c")):
        assert stalls(connected)
        assert admitted() == following
    admission.end_sync()
    assert admitted() == "abc"
