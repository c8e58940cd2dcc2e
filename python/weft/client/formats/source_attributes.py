"""Finds the attributes of an array of zarr, h5py, xarray or Weft."""

import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from weft.client.formats.attribute_values import encode_attribute
from weft.client.formats.xarray_conventions import DIMENSIONS, attributes_from_zarr
from weft.model.array_attributes import ATTRIBUTES_BYTES_MAX, attributes_bytes

_PACKAGE: Final = f"{Path(__file__).parents[2]}/"


def source_attributes(data: Any) -> dict[str, str]:
    """The JSON text of each attribute of `data`. One that cannot be stored is left out with a warning."""
    attributes = _attributes(data)
    texts, free_bytes = {}, ATTRIBUTES_BYTES_MAX
    for name in sorted(attributes, key=lambda name: name != DIMENSIONS):
        try:
            texts[name] = encode_attribute(name, attributes[name], free_bytes)
        except (TypeError, ValueError, OSError) as error:  # h5py raises OSError for a type that it cannot read.
            warnings.warn(f"attribute {name!r:.80} is left out: {error}", skip_file_prefixes=(_PACKAGE,))
        else:
            free_bytes -= attributes_bytes([(name, texts[name])])
    return texts


def _attributes(data: Any) -> Mapping[Any, Any]:
    attributes: Any = getattr(data, "attrs", None)
    if not isinstance(attributes, Mapping):
        return {}
    libraries = {kind.__module__.partition(".")[0] for kind in type(data).__mro__}
    if "zarr" in libraries:
        return attributes_from_zarr(data)
    if "xarray" in libraries:
        return {**attributes, DIMENSIONS: [str(name) for name in data.dims]}
    return attributes.asdict() if hasattr(attributes, "asdict") else attributes
