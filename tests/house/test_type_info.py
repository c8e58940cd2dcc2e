"""No thread uses msgspec's information about a type while another one builds it."""

import ast
import os
import threading
from pathlib import Path
from typing import Any

import msgspec
import pytest

from weft.api.client.call import ApiCall, parse
from weft.api.client.interfaces import Response

PACKAGE = Path(__file__).parents[2] / "python" / "weft"
THREADED = ("client", "api/client", "dataplane", "frontends", "kv")
"""The packages that run in the threads of users' programs."""


def unprepared(text: str) -> list[int]:
    """The lines of calls in functions that give msgspec a type without `prepared`."""
    functions = (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    lines = []
    for call in (node for function in functions for node in ast.walk(function) if isinstance(node, ast.Call)):
        name = ast.unparse(call.func)
        positions = {"convert": call.args[1:2], "decode_json": call.args[1:2], "Decoder": call.args[:1]}
        positional = positions.get(name.rpartition(".")[2], [])
        kinds = [*positional, *(one.value for one in call.keywords if one.arg == "type")]
        if name.startswith(("msgspec.", "decode_json")) and any(
            not ast.unparse(kind).startswith("prepared(") for kind in kinds
        ):
            lines.append(call.lineno)
    return lines


def test_library_prepares_every_type() -> None:
    assert unprepared("def f():\n msgspec.convert(a, B)\n msgspec.json.decode(a, type=B)\n decode_json(a, B)") == [
        2,
        3,
        4,
    ]
    paths = [path for name in THREADED for path in (PACKAGE / name).rglob("*.py") if path.name != "type_info.py"]
    assert [f"{path}:{line}" for path in paths for line in unprepared(path.read_text())] == []


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_second_thread_waits_while_a_type_is_built() -> None:
    """The annotation of an inner struct stops the first thread while the outer one is half built."""
    if (child := os.fork()) == 0:
        status = 1
        try:
            status = int(decode_in_two_threads() != [1, 1])
        finally:
            os._exit(status)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def decode_in_two_threads() -> list[int]:
    found: list[int] = []

    def decode() -> None:
        call: ApiCall[Any] = ApiCall(operation="show_overview", reply=outer)
        found.append(parse(call, Response(status=200, headers={}, body=b'{"inner": {"number": 1}}')).inner.number)

    def interrupt() -> type:
        if second.ident is None:
            second.start()
            second.join(0.2)
        return int

    second = threading.Thread(target=decode)
    globals()["interrupt"] = interrupt
    inner = msgspec.defstruct("Inner", [("number", "interrupt()")], module=__name__)
    outer = msgspec.defstruct("Outer", [("inner", inner)])
    decode()
    second.join()
    return found
