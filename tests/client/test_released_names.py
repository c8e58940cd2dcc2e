"""Imports of programs that were written for released versions."""

from importlib import import_module

import pytest

import weft


@pytest.mark.parametrize("name", ["Attachment", "Client", "Endpoint", "Member", "Region"])
def test_class_is_still_in_its_released_module(name: str) -> None:
    assert getattr(import_module(f"weft.client.{name.lower()}"), name) is getattr(weft, name)
