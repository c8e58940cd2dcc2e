"""The limit on the nesting of JSON counts only brackets outside strings."""

import json

import msgspec
import pytest

from weft.model.decoding import NESTING_MAX, decode_json


@pytest.mark.parametrize("text", ["", "[" * 500, "]" * 500, '"' + "[" * 500, "\\", '\\"]]'], ids=lambda text: text[:4])
def test_depth_is_exact_whatever_the_strings_hold(text):
    value = text
    for _ in range(NESTING_MAX // 2):
        value = [text, {text: value}]
    assert decode_json(json.dumps(value), list) == value
    with pytest.raises(msgspec.DecodeError, match="nested too deeply"):
        decode_json(json.dumps([text, value]), list)
