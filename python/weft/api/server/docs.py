"""The page at /docs, made from the route table. It has no script, and loads nothing else."""

import json
import re
from collections.abc import Sequence
from html import escape
from inspect import cleandoc
from typing import Final

import msgspec
from msgspec import inspect

from weft.api.errors import Family, code_of_class, status_of_class
from weft.api.route import Route
from weft.api.server.example_requests import example_command

_HEAD: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Weft: HTTP interface</title>
<style>
  :root { color-scheme: light dark; --line: #8884; --quiet: light-dark(#5b6875, #9aa8b5); }
  body { font: 15px/1.5 system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem; }
  body { overflow-wrap: anywhere; }
  h1 { font-size: 1.4rem; }
  h2 { font-size: 1.15rem; margin: 2rem 0 .3rem; }
  h3 { font-size: 1rem; margin: 1rem 0 .2rem; }
  p, ul { margin: .3rem 0; }
  ul { padding-left: 1.2rem; }
  summary { cursor: pointer; }
  code, pre { font: 13px/1.5 ui-monospace, monospace; }
  pre { white-space: pre-wrap; padding: .6rem; border: 1px solid var(--line); border-radius: 4px; }
  .route { border-top: 1px solid var(--line); padding: .4rem 0; }
  .method { display: inline-block; width: 4.5rem; font-weight: 600; }
  .why { color: var(--quiet); display: block; padding-left: 1.1rem; }
  .quiet { color: var(--quiet); }
</style>
<h1>Weft: HTTP interface</h1>
<p>In the examples, <code>URL</code> is this coordinator's address, and <code>TOKEN</code> the output of
<code>weft secret token</code>. They have only the required fields.</p>
<p>Every response carries <code>Weft-Position</code>, the position of the log that it reflects. A GET with
<code>?at_least=POSITION</code> waits for that position. A request that repeats the <code>Weft-Request-Id</code> of an
earlier one gets that one's response. <a href="/openapi.json">/openapi.json</a> has the schemas, with all limits.</p>
"""
_SECTIONS: Final = {
    Family.WEFT: "Weft",
    Family.CLUSTER: "Cluster API",
    Family.POOLS: "Node API for inference engines",
    Family.STORAGE: "Storage API",
    Family.DA: "Data availability API",
}
_TYPE_WORDS: Final[dict[type, str]] = {
    inspect.StrType: "text",
    inspect.IntType: "integer",
    inspect.FloatType: "number",
    inspect.BoolType: "true or false",
    inspect.BytesType: "base64",
    inspect.NoneType: "null",
    inspect.StructType: "object",
    inspect.TupleType: "list",
}


def render_page(routes: Sequence[Route]) -> str:
    """The page for these routes."""
    parts = [_HEAD]
    for family, title in _SECTIONS.items():
        if found := [_route(route) for route in routes if route.family is family]:
            parts += [f"<h2>{title}</h2>", *found]
    return "\n".join([*parts, "</html>"])


def _route(route: Route) -> str:
    parts = [
        f'<details class="route"><summary><span class="method">{route.method}</span><code>{route.path}</code>',
        f'<span class="why">{_prose(route.summary)}</span></summary>',
        f"<pre>{escape(example_command(route))}</pre>",
    ]
    for title, kind in (("Query", route.query), ("Body", route.body)):
        if kind is not None:
            parts += [f"<h3>{title}</h3>", _fields(inspect.type_info(kind), is_input=True)]
    parts.append(f"<h3>Response: {route.status}</h3>")
    if route.media is not None:
        parts.append(f"<p>Media type: <code>{route.media}</code></p>")
    if (answer := route.reply or route.part) is not None:
        parts.append(_fields(inspect.type_info(answer), is_input=False))
    return "".join([*parts, "<h3>Errors</h3>", _errors(route), "</details>"])


def _errors(route: Route) -> str:
    codes: dict[int, set[str]] = {}
    for kind in route.outcomes:
        codes.setdefault(status_of_class(kind, route.family), set()).add(code_of_class(kind, route.family))
    lines = [f"<li>{status}: <code>{', '.join(sorted(names))}</code></li>" for status, names in sorted(codes.items())]
    return f"<ul>{''.join(lines)}</ul>"


def _fields(kind: inspect.Type, *, is_input: bool, outer: tuple[type, ...] = ()) -> str:
    """The description and the fields of each struct in a type. `outer` ends a type that contains itself."""
    parts = []
    for struct in _structs_in(kind):
        if struct.cls not in outer:
            lines = [_field(field, is_input=is_input, outer=(*outer, struct.cls)) for field in struct.fields]
            parts.append(f"<p>{_prose(cleandoc(struct.cls.__doc__ or ''))}</p><ul>{''.join(lines)}</ul>")
    return "".join(parts)


def _field(field: inspect.Field, *, is_input: bool, outer: tuple[type, ...]) -> str:
    words = _type_words(field.type)
    if is_input and field.required:
        words += "; required"
    elif is_input and field.default not in (msgspec.NODEFAULT, msgspec.UNSET, None):
        words += f"; default {msgspec.json.encode(field.default).decode()}"
    line = f'<code>{field.encode_name}</code> <span class="quiet">{escape(words)}</span>'
    if inner := _fields(field.type, is_input=is_input, outer=outer):
        return f"<li><details><summary>{line}</summary>{inner}</details></li>"
    return f"<li>{line}</li>"


def _structs_in(kind: inspect.Type) -> list[inspect.StructType]:
    match kind:
        case inspect.StructType():
            return [kind]
        case inspect.Metadata():
            return _structs_in(kind.type)
        case inspect.UnionType():
            return [struct for one in kind.types for struct in _structs_in(one)]
        case inspect.CollectionType():
            return _structs_in(kind.item_type)
        case inspect.DictType():
            return _structs_in(kind.value_type)
        case _:
            return []


def _type_words(kind: inspect.Type) -> str:
    match kind:
        case inspect.Metadata():
            return _type_words(kind.type)
        case inspect.UnionType():
            return " or ".join(dict.fromkeys(map(_type_words, kind.types)))
        case inspect.LiteralType():
            return " or ".join(map(json.dumps, kind.values))
        case inspect.EnumType():
            return " or ".join(json.dumps(one.value) for one in kind.cls)
        case inspect.CollectionType():
            return f"list, each {_type_words(kind.item_type)}"
        case inspect.DictType():
            return f"map, each value {_type_words(kind.value_type)}"
        case _:
            return _TYPE_WORDS.get(type(kind), "any JSON")


def _prose(text: str) -> str:
    """A docstring as markup."""
    return re.sub(r"`([^`]+)`", r"<code>\1</code>", escape(text)).replace("\n\n", "<br>")
