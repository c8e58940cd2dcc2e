"""Chooses the unit for Parquet's INT96 timestamps, which Spark, Hive and Impala write.

They have nanoseconds in any year. pyarrow reads them as 64-bit nanoseconds, which silently wrap around outside the
years 1677 to 2262. Microseconds hold every year.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, Literal

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from numpy.typing import NDArray

from weft.client.formats.doubts import Doubt
from weft.client.formats.location import Location

Unit = Literal["ns", "us"]

_MICROSECONDS_MAX: Final = 2**63 // 1_000 - 1
"""The most that fit into 64 bits as nanoseconds."""
_BUFFER_BYTES: Final = 64 << 10


def int96_columns(file: Any) -> list[str]:
    """The paths of a `ParquetFile`'s INT96 columns."""
    return [column.path for column in file.schema if column.physical_type == "INT96"]


def int96_unit(parts: Iterable[Location], doubt: Doubt) -> Unit:
    """Nanoseconds if they hold all INT96 values of these parts."""
    overflows = has_nanoseconds = False
    for part in parts:
        for nanoseconds, microseconds in zip(_values(part, "ns"), _values(part, "us"), strict=True):
            overflows |= bool((np.abs(microseconds) > _MICROSECONDS_MAX).any())
            # Both sides wrap around alike.
            has_nanoseconds |= bool((nanoseconds != microseconds * 1_000).any())
    if overflows and has_nanoseconds:
        doubt(
            "its INT96 timestamps have both nanoseconds and years outside 1677 to 2262, so the nanoseconds would be "
            "dropped; write them again in microseconds"
        )
    return "us" if overflows else "ns"


def _values(part: Location, unit: Unit) -> Iterator[NDArray[np.int64]]:
    with part.open() as file:
        reader = pq.ParquetFile(file, buffer_size=_BUFFER_BYTES, pre_buffer=False, coerce_int96_timestamp_unit=unit)
        for batch in reader.iter_batches(columns=int96_columns(reader)):
            for column in batch.columns:
                yield from _timestamps(column)


def _timestamps(array: Any) -> Iterator[NDArray[np.int64]]:
    """The timestamps in an array of any nesting."""
    if pa.types.is_timestamp(array.type):
        yield array.drop_null().cast(pa.int64()).to_numpy()
    elif pa.types.is_struct(array.type):
        for field in array.flatten():
            yield from _timestamps(field)
    elif pa.types.is_nested(array.type):
        yield from _timestamps(array.values)
