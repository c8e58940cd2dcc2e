"""Ids are validated when parsed, and written as they were given."""

import pytest

from weft.model.errors import InvalidField
from weft.model.ids import (
    NodeId,
    format_incarnation,
    format_node_id,
    mint_attachment_id,
    parse_attachment_id,
    parse_incarnation,
    parse_node_id,
    parse_region_name,
    parse_request_id,
)


@pytest.mark.parametrize(
    ("given", "formatted"),
    [(0, 0), (7, 7), ("7", 7), ("07", "07"), ("a.b-c_d", "a.b-c_d"), ("-1", "-1"), (2**63 - 1, 2**63 - 1)],
)
def test_integer_node_id_is_written_as_integer(given: int | str, formatted: int | str) -> None:
    assert format_node_id(parse_node_id(given)) == formatted


def test_too_large_integer_id_stays_text() -> None:
    assert format_node_id(NodeId("9" * 19)) == "9" * 19


@pytest.mark.parametrize("given", [-1, 2**63, "", "a b", "a/b", "ü", "a" * 257, "a\n", "../x\0"])
def test_invalid_node_id_is_refused(given: int | str) -> None:
    with pytest.raises(InvalidField) as refusal:
        parse_node_id(given)
    assert refusal.value.field == "node_id"


@pytest.mark.parametrize("given", ["", "x" * 129, "a b", "a//b", "a\n"])
def test_invalid_region_name_is_refused(given: str) -> None:
    with pytest.raises(InvalidField):
        parse_region_name(given)


def test_minted_id_can_be_parsed() -> None:
    assert parse_attachment_id(mint_attachment_id(2**64 - 1)) == "affffffffffffffff"


@pytest.mark.parametrize("given", ["", "0" * 16, "A" * 16, "1" * 15, "1" * 17, "g" * 16])
def test_invalid_incarnation_is_refused(given: str) -> None:
    with pytest.raises(InvalidField):
        parse_incarnation(given)


def test_incarnation_survives_encoding() -> None:
    assert format_incarnation(parse_incarnation("00000000000000a1")) == "00000000000000a1"


@pytest.mark.parametrize("given", ["", "a" * 129, "a b", "a~b", "ä"])
def test_invalid_request_id_is_refused(given: str) -> None:
    with pytest.raises(InvalidField):
        parse_request_id(given)
