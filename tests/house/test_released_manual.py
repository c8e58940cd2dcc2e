"""The names and parameters that a released manual shows still exist."""

import pkgutil
from pathlib import Path

from tests.house.public_calls import CALLS

LINES = [line for line in Path(__file__).with_name("released_names.txt").read_text().splitlines() if line[0] != "#"]


def test_names_can_be_imported():
    for name in (line for line in LINES if "(" not in line):
        pkgutil.resolve_name(name)


def test_calls_keep_their_parameters_in_order():
    for name, _, listed in (line.removesuffix(")").partition("(") for line in LINES if "(" in line):
        released = listed.split(", ") if listed else []
        # `Endpoint` is a function and a class.
        kept = [[one for one in call.parameters if one in released] for call in CALLS if call.name == name]
        assert released in kept, name
