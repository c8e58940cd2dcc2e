"""Reads the buffers of each call and command from the gate's source."""

import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

SOURCE = Path(__file__).parents[3] / "rust" / "run" / "gate" / "src"

_VECTOR = ["", ".0", ".16"]
_MESSAGE = ["", ".0", *(f".16{part}" for part in _VECTOR), ".32"]
_PARTS = {
    **{shape: [""] for shape in ("Fixed", "Bytes", "Array", "Bits", "PerPage", "Typed", "Text", "Measured")},
    "Pointer": ["", ".0"],
    "Extents": [""],
    "Interface": ["", ".16"],
    "Counted": ["", ".8"],
    "Texts": ["", ".0", ".8"],
    "Vector": _VECTOR,
    "Message": _MESSAGE,
    "Messages": [*_MESSAGE, ".64", *(f".80{part}" for part in _VECTOR), ".96"],
}
"""The paths of each shape's buffers, after the argument. A case has two elements of every list."""


@dataclass(frozen=True)
class Entry:
    call: str
    constants: frozenset[str]
    """The command and its flags. A case belongs to the first entry whose constants it names."""
    paths: frozenset[str]


def read_entries() -> list[Entry]:
    """All calls and commands, in the order of the source."""
    table, commands = (re.sub(r"//.*", "", (SOURCE / name).read_text()) for name in ("table.rs", "commands.rs"))
    entries = []
    for names, right in re.findall(r"^ *(SYS_[\w\s|]+?) => (.*?),$(?=\s*(?:SYS_|}))", table, re.MULTILINE | re.DOTALL):
        function = re.search(r"commands::(\w+)", right)
        arms = list(_arms_of(function[1], commands)) if function else [(frozenset[str](), _paths_in(right))]
        entries += [Entry(call, *arm) for call in re.findall(r"SYS_(\w+)", names) for arm in arms]
    return entries


def _arms_of(function: str, source: str) -> Iterator[tuple[frozenset[str], frozenset[str]]]:
    """The constants and paths of each alternative in the function's `match`."""
    body = source.partition(f"pub fn {function}(")[2].partition("\n}\n")[0]
    arms = re.findall(r"([^{},]+|\s*\(.*?\)[^{},]*) =>[\s{]*(?:Ok\()?&\[([^\]]*)\]", body)
    assert len(arms) == body.count("&[") - 1 > 0, f"cannot parse an arm of `{function}`"
    for left, buffers in arms:
        pattern, _, guard = left.partition(" if ")
        for chosen in itertools.product(*(part.split("|") for part in pattern.split(","))):
            yield constants_in(" ".join([*chosen, guard])), _paths_in(buffers)


def _paths_in(buffers: str) -> frozenset[str]:
    if buffers.startswith("("):
        return frozenset()
    shapes = re.findall(r"(\w+)\((\d)(?:, (\w+))?[^)]*\)", buffers)
    assert not re.sub(r"\w+\(\d[^)]*\)", "", buffers).strip("[], \n"), f"cannot parse {buffers}"
    lengths = [second for shape, _, second in shapes if shape == "Measured"]
    return frozenset([*(first + part for shape, first, _ in shapes for part in _PARTS[shape]), *lengths])


def constants_in(code: str) -> frozenset[str]:
    return frozenset(re.findall(r"\b[A-Z][A-Z\d_]+\b", code))
