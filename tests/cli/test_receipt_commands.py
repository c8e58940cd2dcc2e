"""`weft receipt verify` and `challenge`, which need no cluster."""

from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from tests.test_receipt_files import FIRST_KEY, PEER_KEY, committee_of, receipts_of
from weft.cli.__main__ import weft
from weft.ledger.receipts.optimistic import issue_optimistic
from weft.model.receipt import Claim
from weft.model.receipt_file import SignedReceipt


def call(*arguments: object) -> Result:
    return CliRunner().invoke(weft, ["receipt", *map(str, arguments)])


@pytest.fixture
def receipt() -> SignedReceipt:
    return receipts_of(FIRST_KEY, committee_of(FIRST_KEY))[0]


@pytest.fixture
def file(receipt: SignedReceipt, tmp_path: Path) -> Path:
    path = tmp_path / "receipt.json"
    path.write_bytes(msgspec.json.encode(receipt))
    return path


def test_receipt_is_valid_only_under_committee_key(file: Path) -> None:
    without_key = call("verify", file)
    assert (without_key.exit_code, "Pass the cluster's key" in without_key.output) == (1, True)
    known = call("verify", file, "--key", bytes(FIRST_KEY.verify_key).hex())
    assert (known.exit_code, known.output.splitlines()[0]) == (0, "valid: receipt 7 of epoch 1")
    assert call("verify", file, "--key", "00" * 32).exit_code == 1


def test_invalid_file_is_reported_by_name(tmp_path: Path) -> None:
    (tmp_path / "x").write_text("{}")
    refused = call("verify", tmp_path / "x")
    assert refused.exit_code == 1
    assert "x is not a valid receipt of this type" in refused.output


@pytest.mark.parametrize(("node", "status"), [("n1", 0), ("n9", 1)])
def test_optimistic_receipt_is_compared_with_committee_receipt(
    node: str, status: int, file: Path, receipt: SignedReceipt, tmp_path: Path
) -> None:
    claim = Claim(
        number=receipt.number,
        workload_id=bytes.fromhex(receipt.workload_id),
        blob_hash=bytes.fromhex(receipt.blob_hash),
        nodes=(node, "n2"),
        at_ms=receipt.at_ms,
    )
    early = issue_optimistic(claim, committee_of(FIRST_KEY), PEER_KEY, 2**45)
    (tmp_path / "early").write_bytes(msgspec.json.encode(early))
    assert call("challenge", tmp_path / "early", file).exit_code == status
