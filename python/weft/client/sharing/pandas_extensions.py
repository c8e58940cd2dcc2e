"""pandas' own extension arrays as plain values, where pyarrow is missing or would bring back another dtype."""

from contextlib import suppress
from datetime import timedelta, timezone
from importlib import import_module
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd

from weft.client.sharing.stored_form import UnsupportedValueError


def extension_parts(array: Any) -> tuple[Any, list[Any]]:
    """The values of an array, and a description of its dtype."""
    dtype = array.dtype
    if isinstance(dtype, pd.StringDtype):
        is_python = dtype.storage == "python"
        values = array.to_numpy(object, na_value=None).tolist() if is_python else array.__arrow_array__()
        return values, ["string", "python" if is_python else "pyarrow", dtype.na_value is pd.NA]
    if isinstance(dtype, pd.DatetimeTZDtype):
        return array.tz_convert(None).to_numpy(), ["zoned", *_zone_parts(dtype.tz)]
    if isinstance(dtype, pd.PeriodDtype):
        return array.asi8, ["period", dtype.name]
    if isinstance(dtype, pd.IntervalDtype):
        return (array.left, array.right), ["interval", array.closed]
    raise UnsupportedValueError(f"a pandas column of dtype {dtype!r}")


def extension_array(values: Any, description: list[Any]) -> Any:
    """The array that `extension_parts` took apart."""
    kind, *arguments = description
    if kind == "string":
        return pd.array(values, _string_dtype(*arguments))
    if kind == "zoned":
        return pd.DatetimeIndex(values).tz_localize("UTC").tz_convert(_zone(*arguments)).array
    if kind == "period":
        return pd.arrays.PeriodArray(values, pd.PeriodDtype(*arguments))
    return pd.arrays.IntervalArray.from_arrays(*values, *arguments)


def _string_dtype(storage: str, uses_na: bool) -> Any:
    if uses_na:
        return pd.StringDtype(storage)
    try:
        return pd.StringDtype(storage, na_value=np.nan)
    except TypeError:  # pandas 2.2
        return object if storage == "python" else pd.StringDtype("pyarrow_numpy")


def _zone_parts(zone: Any) -> list[Any]:
    library = type(zone).__module__.partition(".")[0]
    if type(zone) is timezone:
        offset = zone.utcoffset(None)
        name = None if zone.tzname(None) == timezone(offset).tzname(None) else zone.tzname(None)
        return ["offset", offset // timedelta(microseconds=1), name]
    if type(zone) is ZoneInfo and zone.key is not None:
        return ["zoneinfo", zone.key]
    if library == "pytz" and zone.zone is not None:
        return ["pytz", zone.zone]
    if library == "dateutil" and "/zoneinfo/" in (path := getattr(zone, "_filename", "")):
        return ["dateutil", path.rpartition("/zoneinfo/")[2]]
    # The local zone of the reader may be another one.
    if type(zone).__name__ != "tzlocal" and (offset := zone.utcoffset(None)) is not None:
        return _zone_parts(timezone(offset))
    raise UnsupportedValueError(f"a pandas column with the time zone {zone!r}")


def _zone(library: str, key: Any, name: str | None = None) -> Any:
    if library == "offset":
        offset = timedelta(microseconds=key)
        return timezone(offset) if name is None else timezone(offset, name)
    # This also refuses a key that is the path of another file.
    zone = ZoneInfo(key)
    if library == "pytz":
        with suppress(ImportError):
            return import_module("pytz").timezone(key)
    return f"dateutil/{key}" if library == "dateutil" else zone
