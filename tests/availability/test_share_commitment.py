"""Share commitments, compared with a second method of this project and with values from other programs."""

import base64
import json
from collections.abc import Iterator

import pytest

from tests.vectors.share_commitments import FILE, commitment, content
from weft.ledger.availability.layers.celestia.commitment import share_commitment, shares_of, tree_widths
from weft.model.celestia_namespace import Namespace, parse_namespace

VECTORS = json.loads(FILE.read_text())
FOREIGN = FILE.parent / "celestia"
"""Commitments that other programs computed.

They come from block 10383867 of Celestia's public testnet Mocha, and from the example in the API documentation of
celestia-node (Apache-2.0).
"""
OURS = parse_namespace("00" * 19 + "77656674000000000001")


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: f"{vector['size']}-v{vector['share_version']}")
def test_both_methods_agree(vector: dict[str, object]) -> None:
    found = share_commitment(
        Namespace(bytes.fromhex(str(vector["namespace"]))),
        content(int(str(vector["size"]))),
        share_version=int(str(vector["share_version"])),
        signer=bytes.fromhex(str(vector["signer"])),
    )
    assert found.hex() == vector["commitment"]


@pytest.mark.parametrize("size", [1, 478, 479, 10_000])
def test_second_method_reproduces_stored_vectors(size: int) -> None:
    data = content(size)
    assert share_commitment(OURS, data) == commitment(OURS, data)


def test_any_change_gives_another_commitment() -> None:
    data = content(5_000)
    other = bytes([data[0] ^ 1]) + data[1:]
    elsewhere = parse_namespace("00" * 19 + "77656674000000000002")
    found = {
        share_commitment(OURS, data),
        share_commitment(OURS, other),
        share_commitment(OURS, data + b"\0"),
        share_commitment(elsewhere, data),
        share_commitment(OURS, data, share_version=1, signer=bytes(20)),
    }
    assert len(found) == 5, "two different blobs have one commitment"


def test_shares_have_fixed_size_and_all_bytes() -> None:
    data = content(5_000)
    shares = list(shares_of(OURS, data, 0, b""))
    assert {len(share) for share in shares} == {512}
    assert b"".join([shares[0][34:], *(share[30:] for share in shares[1:])])[: len(data)] == data


@pytest.mark.parametrize(
    ("count", "widths"),
    [
        (1, [1]),
        (2, [1, 1]),
        (3, [1, 1, 1]),
        (64, [1] * 64),
        (65, [2] * 32 + [1]),
        (129, [4] * 32 + [1]),
        (131, [4] * 32 + [2, 1]),
    ],
)
def test_tree_widths(count: int, widths: list[int]) -> None:
    assert list(tree_widths(count)) == widths


def test_example_of_celestia_node_has_its_commitment() -> None:
    blob = json.loads((FOREIGN / "node_docgen_blob.json").read_text())
    found = share_commitment(Namespace(base64.b64decode(blob["namespace"])), base64.b64decode(blob["data"]))
    assert found == base64.b64decode(blob["commitment"])


def test_blobs_of_real_block_have_their_commitments() -> None:
    block = json.loads((FOREIGN / "app_mocha_block_10383867.json").read_text())
    checked = 0
    for transaction in block["txs"]:
        outer = list(fields(base64.b64decode(transaction)))
        blobs = [dict(fields(value)) for number, value in outer if number == 2]
        (inner,) = [value for number, value in outer if number == 1]
        (body,) = [value for number, value in fields(inner) if number == 1]
        (message,) = [value for number, value in fields(body) if number == 1]
        (payment,) = [value for number, value in fields(message) if number == 2]
        paid_for = [value for number, value in fields(payment) if number == 4]
        for blob, expected in zip(blobs, paid_for, strict=True):
            assert share_commitment(Namespace(b"\0" + blob[1]), blob[2]) == expected
            checked += 1
    assert checked >= 1


def fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the length-delimited fields of a protobuf message."""
    at = 0

    def varint() -> int:
        nonlocal at
        value = shift = 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if not byte & 0x80:
                return value

    while at < len(message):
        key = varint()
        if key & 7 == 2:
            size = varint()
            yield key >> 3, message[at : at + size]
            at += size
        else:
            assert key & 7 == 0, "an unexpected wire type"
            varint()
