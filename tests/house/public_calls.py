"""The calls that docs/reference/python.md shows, with their docstrings and parameters."""

import ast
import inspect
import pkgutil
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

REFERENCE = (Path(__file__).parents[2] / "docs" / "reference" / "python.md").read_text()
_DIRECTIVE = re.compile(r"^\.\. auto(?:class|function):: (\S+)\n((?:   .*\n)*)", re.MULTILINE)


@dataclass(frozen=True)
class Call:
    """A function, a class or a method. `name` is as in `connect`, `Client` or `Array.read`."""

    name: str
    doc: str
    parameters: list[str]


def _parameters(thing: Any) -> list[str]:
    try:
        names = inspect.signature(thing).parameters
    except ValueError:  # A native class without a constructor.
        return []
    return [name for name in names if name != "self"]


def _members(kind: type, *, inherited: bool) -> Iterator[tuple[str, str, list[str]]]:
    for name, member in inspect.getmembers(kind, inspect.isroutine):
        if callable(member) and not name.startswith("_") and (inherited or name in vars(kind)):
            yield name, inspect.getdoc(member) or "", _parameters(member)
    # `Peer` has native methods as attributes. Each is followed by its docstring, which begins with its signature.
    if kind.__name__ == "Peer":
        constructor = ast.parse(inspect.getsource(kind)).body[0].body[1]
        for statement, following in pairwise(constructor.body):
            if isinstance(statement, ast.AnnAssign):
                doc = inspect.cleandoc(following.value.value)
                yield statement.target.attr, doc, re.findall(r"[( ](\w+)", doc.partition(")")[0])


def _calls() -> Iterator[Call]:
    for path, text in _DIRECTIVE.findall(REFERENCE):
        thing, short = pkgutil.resolve_name(path), path.rpartition(".")[2]
        name = path.removeprefix("weft.") if path.count(".") == 1 or ".testing." in path else short
        options = {key: re.findall(r"\w+", value) for key, value in re.findall(r":([\w-]+):([^:]*)", text)}
        yield Call(name, inspect.getdoc(thing) or "", _parameters(thing))
        if "members" in options:
            for member, doc, parameters in _members(thing, inherited="inherited-members" in options):
                if member in (options["members"] or [member]) and member not in options.get("exclude-members", []):
                    yield Call(f"{name}.{member}", doc, parameters)


CALLS = list(_calls())
