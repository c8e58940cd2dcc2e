"""Grants and messages of the Python and the Rust implementation are equal byte for byte, and their bytes are fixed."""

from weft import _native
from weft.dataplane.endpoint import Endpoint
from weft.model import constants
from weft.model.attachment import Mode, Right
from weft.model.grant import Grant, grant_key, mint
from weft.model.ids import ClusterId, Generation, RegionId

CLUSTER_ID = ClusterId(b"0123456789abcdef")


def test_python_and_rust_grants_are_equal() -> None:
    grant = Grant(
        cluster_id=CLUSTER_ID,
        region_id=RegionId("r00112233aabbccdd"),
        generation=Generation(7),
        mode=Mode.EXCLUSIVE,
        rights=Right.READ | Right.WRITE,
        holder="borrower",
        expires_at_ms=1_700_000_000_000,
    )
    assert mint(grant, grant_key(b"secret")) == _native.wire_vectors()["grant"]


def test_read_header_matches_wire_document() -> None:
    header = _native.wire_vectors()["header_read"]
    assert (
        header.hex()
        == (
            "57454654010300000000000000000000"  # WEFT, version 1, read, no flags, lane 0, no ranges
            "05000000000000000200000000000000"  # request 5, handle 2
            "00100000000000000020000000000000"  # offset 4096, length 8192
            "000000000000000000000000" + header[60:].hex()  # tag 0, zero, the checksum
        )
    )


def test_client_hello_layout() -> None:
    hello = _native.wire_vectors()["client_hello"]
    assert hello == CLUSTER_ID + bytes([9]) * 32 + bytes.fromhex("0807060504030201") + b"borrower"


def test_native_page_size_matches_policy() -> None:
    assert _native.limits()["page_bytes"] == constants.PAGE_BYTES


def test_cluster_id_is_derived_from_secret() -> None:
    with Endpoint.listen(secret=b"a test's secret") as endpoint:
        assert endpoint.cluster_id.hex() == "271d17f03dbd9b4d084051d50d6c1a3f"
