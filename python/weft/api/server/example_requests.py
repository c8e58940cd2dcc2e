"""An example request for each route, made from the types of its path, query and body."""

import json
import re
import shlex
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
from msgspec import inspect

from weft.api.route import Route

_HASH: Final = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
_BY_NAME: Final[dict[str, Any]] = {
    "addr": "10.0.0.3:50051",
    "attachment_id": "a0123456789abcdef",
    "cpu_count": 8,
    "hash": _HASH,
    "holder": "ada:4242",
    "hostname": "ada",
    "ip_address": "10.0.0.3",
    "memory_mb": 16_384,
    "node_id": "ada",
    "number": 1,
    "placement_id": "p0123456789abcdef",
    "serial": 1,
    "size_bytes": 1 << 20,
}
"""Values that say more than the general ones. Each is used where the field's type accepts it."""
_TEXTS: Final = ("example", "0123456789abcdef", "r0123456789abcdef", _HASH[:32], _HASH, _HASH * 2)
"""One of these fits each pattern in the route table."""
_BODIES: Final[dict[str, dict[str, Any]]] = {
    "announce_coordinator": {"address": "$URL"},
    "register_endpoint": {"transport_type": "tcp", "tcp_addr": "10.0.0.3", "tcp_port": 50051},
}
"""For the operations that demand more than their types say."""


def example_path(route: Route) -> str:
    """The path, with its parameters and the required part of its query."""
    path = re.sub(r"\{(\w+)\}", lambda found: str(_BY_NAME.get(found[1], "example")), route.path)
    query = {} if route.query is None else _example(inspect.type_info(route.query))
    return f"{path}?{urlencode(query)}" if query else path


def example_body(route: Route) -> Any:
    """The required fields of the body; None for a route without one."""
    if route.body is None:
        return None
    return _BODIES.get(route.operation) or _example(inspect.type_info(route.body))


def example_command(route: Route) -> str:
    """The request as a command for a shell that has the variables URL and TOKEN."""
    method = "" if route.method == "GET" else f"-X {route.method} "
    lines = [f'curl {method}"$URL{example_path(route)}"']
    if not route.open_to_all:
        lines.append('-H "Authorization: Bearer $TOKEN"')
    if route.body is not None:
        lines.append("-H 'Content-Type: application/json'")
        body = shlex.quote(json.dumps(example_body(route)))
        lines.append("-d " + body.replace("$URL", """'"$URL"'"""))  # A shell expands it only outside single quotes.
    return " \\\n  ".join(lines)


def _example(kind: inspect.Type, name: str = "") -> Any:
    """A value of a type, for the field with this name."""
    match kind:
        case inspect.Metadata():
            return _example(kind.type, name)
        case inspect.StructType():
            return _example_struct(kind)
        case inspect.UnionType():
            texts = [one for one in kind.types if isinstance(one, inspect.StrType)]
            return _example((texts or kind.types)[0], name)
        case inspect.LiteralType():
            return kind.values[0]
        case inspect.EnumType():
            return next(iter(kind.cls)).value
        case inspect.StrType():
            return next((text for text in (_BY_NAME.get(name), *_TEXTS) if _fits(text, kind)), "")
        case inspect.IntType() | inspect.FloatType():
            named = _BY_NAME.get(name)
            return named if isinstance(named, int) else max(1, kind.ge or 0)
        case inspect.BoolType():
            return True
        case inspect.BytesType():
            return msgspec.to_builtins(bytes(kind.min_length or 3))
        case inspect.CollectionType():
            return [_example(kind.item_type, name.removesuffix("s"))] * (kind.min_length or 1)
        case inspect.TupleType():
            return [_example(one) for one in kind.item_types]
        case _:
            return {}


def _example_struct(kind: inspect.StructType) -> dict[str, Any]:
    tag = {} if kind.tag_field is None else {kind.tag_field: kind.tag}
    return tag | {field.encode_name: _example(field.type, field.name) for field in kind.fields if field.required}


def _fits(text: object, kind: inspect.StrType) -> bool:
    return (
        isinstance(text, str)
        and (kind.min_length or 0) <= len(text) <= (kind.max_length or len(text))
        and re.search(kind.pattern or "", text) is not None
    )
