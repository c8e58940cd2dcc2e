"""Inputs of the kinds that fuzzing the module `records` has found."""

import pytest

from tests.fuzz.records import receive_state, serve_abci
from weft.client.datasets import http_source
from weft.client.datasets.listing import Listing, encode_listing
from weft.client.datasets.source import FOLDER
from weft.ledger.cometbft.abci import encode
from weft.model.errors import Failed

REQUESTS = {
    "exactly one method": b"",
    "number is truncated": b"\x12",
    "too long": b"\x80" * 11 + b"\0",
    "field is truncated": b"\x12\x05a",
    "neither a number nor bytes": b"\x15\0\0\0\0",
    "field 1 is a number": encode([(8, encode([(1, 1)]))]),
    "does not follow height 0": encode([(20, encode([(5, 2)]))]),
}


@pytest.mark.parametrize("cause", REQUESTS)
def test_invalid_abci_request_is_refused(cause: str) -> None:
    with pytest.raises(Failed, match=cause):
        serve_abci(bytes([len(REQUESTS[cause])]) + REQUESTS[cause])


def test_truncated_listing_is_refused() -> None:
    content = encode_listing([("a", FOLDER), ("b", FOLDER)])
    for length in range(len(content)):
        with pytest.raises(OSError, match="is damaged"):
            list(Listing(content[:length]))


@pytest.mark.parametrize("year", [21_027, 2**63])
def test_impossible_http_date_is_ignored(year: int) -> None:
    assert http_source._time_ns(f"Fri, 08 Jan {year} 10:10:13 GMT") is None


def test_announced_length_of_a_state_is_not_allocated() -> None:
    with pytest.raises(ConnectionResetError):
        receive_state(b"\xff" * 8 + bytes(8))
