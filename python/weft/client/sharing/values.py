"""Converts values to nodes and back: Python's own types and NumPy's here, those of other libraries in their modules.

Only exact types are converted, because a subclass would come back as something else. A node never names a class or a
function, so reading one runs no code of its writer's choice, except for a pickle that the reader has allowed.
"""

import pickle
import sys
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from datetime import date
from decimal import Decimal
from importlib import import_module
from itertools import chain
from types import NoneType
from typing import Any, Final

import msgspec
import numpy as np

from weft.client.arrays.assigned_value import contiguous_parts
from weft.client.formats.element_types import descr_of, dtype_of
from weft.client.sharing.dtypes import extras_of, with_extras, without_gaps
from weft.client.sharing.stored_form import (
    Bytes,
    CyclicValueError,
    Node,
    Packer,
    Unpacker,
    UnsupportedValueError,
    Write,
    is_utf8,
)
from weft.model.errors import BadArgument, WeftError

_LIBRARIES: Final = {"pandas": "pandas_values", "polars": "arrow_values", "pyarrow": "arrow_values", "torch": "tensors"}
"""The module with `pack`, `unpack` and `restore` for each optional library, whose name begins its kinds of nodes."""
_SEQUENCES: Final[dict[str, type]] = {"list": list, "tuple": tuple}
_MAPPINGS: Final[dict[str, type]] = {"dict": dict, "OrderedDict": OrderedDict}
_PLAIN_TYPES: Final = frozenset({NoneType, bool, int, float, str})
_TEXTS: Final[dict[str, Callable[[str], object]]] = {
    "int": int,
    "hex": lambda text: int(text, 16),
    "complex": complex,
    "date": date.fromisoformat,
    "Decimal": Decimal,
}
_SCALAR_MODULES: Final = ("numpy", "ml_dtypes")
_PART_BYTES: Final = 64 << 20
_INLINE_BYTES_MAX: Final = 4_096
_DECIMAL_BITS_MAX: Final = 14_000
"""Python refuses to convert integers of more than 4,300 decimal digits."""


def root_of(value: Any, packer: Packer) -> Node:
    """The node of a whole value. Raises TypeError if it has none, and the packer allows no pickle."""
    try:
        return packer.node(value)
    except CyclicValueError:
        packer.drop_parts(0)
        return _pickled(value, packer, "a value that contains itself")
    except RecursionError:
        raise BadArgument(
            f"the value is nested too deeply to be shared with Python's recursion limit of {sys.getrecursionlimit()}; "
            "flatten it"
        ) from None


def node_of(value: Any, packer: Packer) -> Node:
    """The node of a value, for `Packer`."""
    first = packer.part_count
    try:
        return _pack(value, packer)
    except UnsupportedValueError as error:
        packer.drop_parts(first)
        return _pickled(value, packer, str(error))


def stored_value(
    content: Bytes, writable: Callable[[], Bytes], read: Callable[[Node, Unpacker], Any], *, allow_pickle: bool
) -> Any:
    """The value of a whole stored form, whose nodes `read` converts. Raises BadArgument if it is damaged."""
    try:
        unpacker = Unpacker(content, writable, read, allow_pickle=allow_pickle)
        return unpacker.value(unpacker.root)
    except WeftError, ImportError, MemoryError, Warning:
        raise
    except BaseException as error:  # Each library has its own classes, and pyarrow also uses OSError without a number.
        # Polars reports some damage with a panic, whose class is no Exception and cannot be imported.
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        if allow_pickle:
            raise  # It may come from the user's own classes.
        if isinstance(error, OSError) and error.errno is not None:
            raise
        raise BadArgument(f"this value cannot be read ({type(error).__name__}: {error}); share it again") from error


def value_of(node: Node, unpacker: Unpacker) -> Any:
    """The value of a node. Raises BadArgument for a pickle that is not allowed."""
    kind, *arguments = node
    match kind, arguments:
        case "plain", [value]:
            return value
        case "surrogates", [encoded]:
            return encoded.decode(errors="surrogatepass")
        case "bytes", [part]:
            return unpacker.part(part).tobytes()
        case "ndarray", [descr, shape, part]:
            return unpacker.own_part(part).view(dtype_of(descr)).reshape(shape)
        case "scalar", [array]:
            return np.array(unpacker.value(array))[()]
        case "state", [library, inner, state]:
            restore = _restore if library == "python" else _module(library).restore
            return restore(unpacker.value(inner), unpacker.value(state))
        case "pickle", [part] if unpacker.allow_pickle:
            return pickle.loads(unpacker.part(part).tobytes())  # noqa: S301 - the caller has allowed it.
        case "pickle", _:
            raise BadArgument(
                "this value contains a pickle, which can run any code; pass allow_pickle=True if you trust it"
            )
        case _, [text] if kind in _TEXTS:
            return _TEXTS[kind](text)
        case _, [items] if kind in _SEQUENCES:
            return _SEQUENCES[kind](map(unpacker.value, items))
        case _, [keys, items] if kind in _MAPPINGS:
            return _MAPPINGS[kind](zip(map(unpacker.value, keys), map(unpacker.value, items), strict=True))
    if (library := kind.partition(".")[0]) in _LIBRARIES:
        return _module(library).unpack(node, unpacker)
    raise BadArgument(f"this version does not know values of kind {kind!r}; upgrade Weft")


def _plain_node(container: list[Any] | dict[Any, Any]) -> Node | None:
    """The node of a container whose items the manifest can hold as they are, which spares each a node of its own."""
    items = chain(container, container.values()) if isinstance(container, dict) else container
    if _PLAIN_TYPES.issuperset(map(type, items)):
        # Large integers, surrogates and strings of 4 GiB cannot be encoded.
        with suppress(OverflowError, UnicodeEncodeError, msgspec.EncodeError):
            return ["plain", msgspec.Raw(msgspec.msgpack.encode(container))]
    return None


def _pack(value: Any, packer: Packer) -> Node:
    kind = type(value)
    if kind is str and not is_utf8(value):
        return ["surrogates", value.encode(errors="surrogatepass")]
    if kind in (type(None), bool, float, str) or (kind is int and -(2**63) <= value < 2**64):
        return ["plain", value]
    if kind is bytes:
        return ["plain", value] if len(value) <= _INLINE_BYTES_MAX else ["bytes", _bytes_part(value, packer)]
    if kind is int and value.bit_length() > _DECIMAL_BITS_MAX:
        return ["hex", hex(value)]
    if kind in (int, complex, date, Decimal):
        return [kind.__name__, str(value)]
    if kind in (list, dict) and (node := _plain_node(value)) is not None:
        return node
    if kind in _SEQUENCES.values():
        return [kind.__name__, list(map(packer.node, value))]
    if kind in _MAPPINGS.values():
        node = [kind.__name__, list(map(packer.node, value)), list(map(packer.node, value.values()))]
        # PyTorch keeps the versions of a model's layers in an attribute of its `state_dict()`.
        return packer.with_state("python", node, attributes=vars(value) if kind is OrderedDict else None)
    if kind in (np.str_, np.bytes_) and len(value) != len(np.asarray(value)[()]):
        # An array would drop the trailing NULs.
        text = value.tobytes() if kind is np.bytes_ else "".join(value)
        return packer.with_state("python", packer.node(text), is_numpy=True)
    if isinstance(value, np.generic) and kind.__module__ in _SCALAR_MODULES:
        return ["scalar", _pack_array(np.asarray(value), packer)]
    # Mapped files and regions hold nothing but their elements.
    if kind in (np.ndarray, np.memmap) or (isinstance(value, np.ndarray) and kind.__module__.startswith("weft.")):
        return _pack_array(np.asarray(value), packer)
    if (library := kind.__module__.partition(".")[0]) in _LIBRARIES:
        packed: Node = _module(library).pack(value, packer)
        return packed
    raise UnsupportedValueError(f"a value of type {kind.__qualname__}")


def _pack_array(array: np.ndarray[Any, Any], packer: Packer) -> Node:
    try:
        descr = descr_of(array.dtype)
    except TypeError as error:
        raise UnsupportedValueError(f"this array ({error})") from None

    def produce(write: Write) -> None:
        for piece in contiguous_parts(array, array.dtype, _PART_BYTES):
            write(without_gaps(piece, array.dtype))

    # Tied weights are several arrays of the same elements.
    view = (array.ctypes.data, descr, array.shape, array.strides) if array.size else None
    node = ["ndarray", descr, list(array.shape), packer.part(array.nbytes, produce, view)]
    return packer.with_state("python", node, dtype=extras_of(array.dtype))


def _restore(value: Any, state: dict[str, Any]) -> Any:
    if "dtype" in state:
        return value.view(with_extras(value.dtype, state["dtype"]))
    if "is_numpy" in state:
        return np.bytes_(value) if isinstance(value, bytes) else np.str_(value)
    vars(value).update(state["attributes"])
    return value


def _pickled(value: Any, packer: Packer, what: str) -> Node:
    if not packer.allow_pickle:
        advice = "convert it, or pass allow_pickle=True to both share() and shared()"
        raise TypeError(f"{what} cannot be shared; {advice}") from None
    return ["pickle", _bytes_part(pickle.dumps(value, pickle.HIGHEST_PROTOCOL), packer)]


def _bytes_part(content: bytes, packer: Packer) -> list[int]:
    return packer.part(len(content), lambda write: write(np.frombuffer(content, np.uint8)))


def _module(library: str) -> Any:
    try:
        return import_module(f"weft.client.sharing.{_LIBRARIES[library]}")
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(f"shared {library} values need {error.name}; install it", name=error.name) from None
