"""The description that makes a region an array, or the bytes of a shared value.

An array's region is a `.npy` file of version 1.0: a header of whole pages, then the elements in C order.
"""

import struct
from typing import Annotated, Final

import msgspec
from msgspec import Meta

DESCR_LENGTH_MAX: Final = 6_000
"""With the shape, the header then fits into two pages. `numpy.load` refuses one of more than 10,000 bytes."""
LABEL_LENGTH_MAX: Final = 64
PRINTABLE: Final = "^[ -~]+$(?!\n)"
"""The pattern of a label and of a descr."""
_MAGIC: Final = b"\x93NUMPY\x01\x00"
_LENGTH: Final = struct.Struct("<H")
_PAGE_BYTES: Final = 4_096


class ArrayDescription(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """What a region holds. `label` is for people: a dtype such as `float32`, or the type of a shared value.

    `descr` is the dtype as a Python literal, as in a `.npy` header. A shared value has none: it describes itself.
    """

    label: Annotated[str, Meta(pattern=PRINTABLE, max_length=LABEL_LENGTH_MAX)]
    shape: Annotated[tuple[Annotated[int, Meta(ge=0, le=2**63 - 1)], ...], Meta(max_length=64)]
    descr: Annotated[str, Meta(pattern=PRINTABLE, max_length=DESCR_LENGTH_MAX)] | None = None

    def __str__(self) -> str:
        return f"{self.label}[{', '.join(map(str, self.shape))}]" if self.shape else self.label

    @property
    def rows(self) -> int:
        """The length of the first axis. An array without axes counts as one row."""
        return self.shape[0] if self.shape else 1

    def with_rows(self, rows: int) -> "ArrayDescription":
        """The same with another length."""
        return msgspec.structs.replace(self, shape=(rows, *self.shape[1:])) if self.shape else self

    def header(self) -> bytes:
        """The bytes that precede an array's elements; none for a shared value."""
        if self.descr is None:
            return b""
        fields = f"{{'descr': {self.descr}, 'fortran_order': False, 'shape': {self.shape}, }}".encode()
        padding = -(len(_MAGIC) + _LENGTH.size + len(fields) + 1) % _PAGE_BYTES
        return _MAGIC + _LENGTH.pack(len(fields) + padding + 1) + fields + b" " * padding + b"\n"
