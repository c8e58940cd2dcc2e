"""Writes `operations.pyi`: the types of the methods that `Client` and `AsyncClient` get from the route table."""

import enum
import inspect
import types
import typing
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal

import msgspec

from weft.api.client.route_methods import ALIASES, signature_of
from weft.api.routes import ROUTES

HEAD = """# Made from the route table by `python -m tests.house.references`.
# fmt: off
# ruff: noqa
from collections.abc import Mapping, Sequence
from typing import Any, Literal

{imports}
"""


def client_stub() -> str:
    modules = set()

    def format_type(kind: Any, *, is_given: bool) -> str:
        """A type as source text. What a caller gives may be plain: a dict for a structure, any sequence for a list."""
        origin, parts = typing.get_origin(kind), typing.get_args(kind)
        if origin is Annotated or isinstance(kind, typing.NewType):
            return format_type(parts[0] if parts else kind.__supertype__, is_given=is_given)
        if origin is Literal:
            return f"Literal[{', '.join(map(repr, parts))}]"
        inner = [format_type(part, is_given=is_given) for part in parts if part not in (..., msgspec.UnsetType)]
        if origin in (typing.Union, types.UnionType):
            return " | ".join(dict.fromkeys(inner))
        if origin in (dict, Mapping):
            return f"{'Mapping' if is_given else 'dict'}[{', '.join(inner)}]"
        if origin is not None:
            assert origin in (list, tuple, Sequence), kind
            return f"{'Sequence' if is_given else 'list'}[{' | '.join(dict.fromkeys(inner))}]"
        if kind in (None, types.NoneType):
            return "None"
        if not kind.__module__.startswith("weft"):
            return "Any" if kind in (Any, msgspec.Raw) else kind.__name__
        modules.add(kind.__module__)
        plain = "str" if issubclass(kind, enum.Enum) else "Mapping[str, Any]"
        return f"{kind.__module__}.{kind.__name__}" + (f" | {plain}" if is_given else "")

    methods = []
    for route in ROUTES:
        signature, written = signature_of(route), ["self"]
        for parameter in list(signature.parameters.values())[1:]:
            if parameter.kind is inspect.Parameter.KEYWORD_ONLY and "*" not in written:
                written.append("*")
            default = "" if parameter.default is inspect.Parameter.empty else " = ..."
            written.append(f"{parameter.name}: {format_type(parameter.annotation, is_given=True)}{default}")
        reply = format_type(signature.return_annotation, is_given=False)
        methods.append((f"def {route.operation}({', '.join(written)}) -> {reply}:", route))
    aliases = [f"    {alias} = {operation}" for alias, operation in ALIASES.items()]
    described = [f'    {line}\n        """{route.summary} ({route.method} {route.path})"""' for line, route in methods]
    return "\n".join(
        [
            HEAD.format(imports="\n".join(f"import {module}" for module in sorted(modules))),
            *("class Operations:", *described, *aliases, ""),
            *("class AsyncOperations:", *(f"    async {line} ..." for line, _ in methods), *aliases, ""),
        ]
    )
