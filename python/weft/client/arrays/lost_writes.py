"""Refuses statements such as `x[1][2] = 9`, which change the temporary copy that `x[1]` returns.

That copy is a plain, writable `ndarray`, and cannot notice. So the caller's bytecode is inspected, once per function:
the target of such an assignment starts where `x[1]` starts in the source, and ends later.
"""

import dis
from itertools import pairwise
from types import CodeType, FrameType
from typing import Final

_STORES: Final = frozenset({"STORE_SUBSCR", "STORE_SLICE", "STORE_ATTR"})
_IN_PLACE_METHODS: Final = frozenset({"fill", "partition", "put", "setfield", "sort"})
_KNOWN_MAX: Final = 1_024

_known: dict[int, tuple[CodeType, frozenset[int]]] = {}
"""By id, because hashing code takes longer than a small read. Holding the code keeps its id from being reused."""


def refuse_if_written(caller: FrameType, name: str) -> None:
    """Raise TypeError if the subscript or conversion that `caller` is evaluating is only there to be changed."""
    code = caller.f_code
    if (known := _known.get(id(code))) is None:
        if len(_known) >= _KNOWN_MAX:
            _known.clear()
        known = _known[id(code)] = code, _written_offsets(code)
    if caller.f_lasti in known[1]:
        raise TypeError(
            f"this statement would change a temporary copy, not array {name!r}; assign with one index, as in "
            "x[1, 2] = 9, or change a copy and assign it back, as in a = x[:]; a.sort(); x[:] = a"
        )


def _written_offsets(code: CodeType) -> frozenset[int]:
    """The offsets of the instructions whose result is the base of an assignment's target, or of an in-place method."""
    target_ends: dict[tuple[int | None, int | None], tuple[int, int]] = {}
    receivers: set[int] = set()
    for before, one in pairwise(dis.get_instructions(code)):
        if (at := one.positions) is None or at.end_lineno is None or at.end_col_offset is None:
            continue
        if one.opname in _STORES:
            target_ends[at.lineno, at.col_offset] = at.end_lineno, at.end_col_offset
        elif one.opname == "LOAD_ATTR" and one.argval in _IN_PLACE_METHODS:
            receivers.update(range(before.offset, one.offset, 2))
    return frozenset(receivers) | {
        2 * number
        for number, (line, end_line, column, end_column) in enumerate(code.co_positions())
        if (end := target_ends.get((line, column))) is not None and (end_line or 0, end_column or 0) < end
    }
