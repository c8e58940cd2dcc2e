"""Errors about enumerated fields list the accepted values."""

from enum import StrEnum
from typing import Annotated, Any, Literal

import msgspec
import pytest

from weft.api.server.request import decode_body, decode_query
from weft.model.errors import InvalidField


class Colour(StrEnum):
    RED = "red"
    BLUE = "blue"


class Part(msgspec.Struct):
    size: Annotated[Literal["small", "large"], msgspec.Meta(description="how large")] = "small"
    colour: Colour | None = None


class Body(msgspec.Struct, rename={"kind": "type"}):
    kind: Literal["whole"] = "whole"
    parts: list[Part] = []
    named: dict[str, Part] = {}


@pytest.mark.parametrize(
    ("body", "field", "accepted"),
    [
        ({"type": "x"}, "type", "whole"),
        ({"parts": [{}, {"size": "x"}]}, "parts[1].size", "large, small"),
        ({"named": {"a.b": {"colour": "x"}}}, "named[...].colour", "red, blue"),
    ],
)
def test_body_error_lists_accepted_values(body: dict[str, Any], field: str, accepted: str) -> None:
    with pytest.raises(InvalidField) as refused:
        decode_body(msgspec.json.Decoder(Body), msgspec.json.encode(body))
    assert str(refused.value) == f"{field}: Invalid enum value 'x'; accepted: {accepted}"


def test_query_error_lists_accepted_values() -> None:
    with pytest.raises(InvalidField, match="accepted: large, small"):
        decode_query(Part, {"size": "x"})
