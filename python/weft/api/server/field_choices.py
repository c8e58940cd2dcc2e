"""Finds the values that an enumerated field accepts, so that an error can list them."""

import re
from typing import Any, Final

from msgspec import inspect

_STEP: Final = re.compile(r"\[[^\]]*\]|[^.\[]+")


def accepted_values(kind: Any, path: str) -> list[str]:
    """The accepted values of a field, by its path in a body of this type, such as `nodes[0].status`."""
    return _values_at(inspect.type_info(kind), _STEP.findall(path))


def _values_at(info: inspect.Type, steps: list[str]) -> list[str]:
    match info:
        case inspect.Metadata():
            return _values_at(info.type, steps)
        case inspect.UnionType():
            return [value for one in info.types for value in _values_at(one, steps)]
        case inspect.LiteralType() if not steps:
            return [str(value) for value in info.values]
        case inspect.EnumType() if not steps:
            return [str(member.value) for member in info.cls]
        case inspect.StructType() if steps:
            return [
                value
                for field in info.fields
                if field.encode_name == steps[0]
                for value in _values_at(field.type, steps[1:])
            ]
        case inspect.ListType() | inspect.VarTupleType() if steps:
            return _values_at(info.item_type, steps[1:])
        case inspect.DictType() if steps:
            return _values_at(info.value_type, steps[1:])
    return []
