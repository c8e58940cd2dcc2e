"""Recognizes the format of a file by its first bytes."""

import re
from typing import Final, Literal

from weft.client.formats.location import Location

Format = Literal["npy", "npz", "parquet", "delta", "ipc", "safetensors", "index"]

# A safetensors file begins with a length, which may look like any other format's signature.
_BEGINNINGS: Final[dict[bytes, Format]] = {
    rb".{4}\0{4}(\s*\{|\s+\Z)": "safetensors",
    rb"\x93NUMPY": "npy",
    rb"PK\x03\x04|PK\x05\x06": "npz",
    rb"PAR1|PARE": "parquet",
    rb"ARROW1|\xff\xff\xff\xff": "ipc",
}
_READ_TABLE: Final = "read it with pyarrow, pandas or Polars, and pass the table to share()"
_OTHER_BEGINNINGS: Final = {
    rb"version https://git-lfs": "it is a Git LFS pointer; run `git lfs pull`",
    rb"\x89HDF": "it is an HDF5 file; open it with h5py, and pass a dataset to array(name, data=...)",
    rb"CDF[\1\2\5]": "it is a netCDF file; open it with xarray, and pass a variable to array(name, data=...)",
    rb"\x1f\x8b|\x28\xb5\x2f\xfd|BZh|\xfd7zXZ": "it is compressed; decompress it first",
    rb"FEA1": "it is a Feather file of version 1; write it again with pyarrow",
    rb"\x80[\2-\5]": "it is a pickle, which may run code; pass the result of torch.load or pickle.load to share()",
    rb"GGUF": "it is a GGUF model; download the model's safetensors files instead",
    rb"\Z": "it is empty",
}
_OTHER_SUFFIXES: Final = {
    (".csv", ".tsv"): f"it is a CSV file; {_READ_TABLE}",
    (".json", ".jsonl", ".ndjson"): f"it is a JSON file, and not the index of a model; {_READ_TABLE}",
    (".orc", ".avro"): f"it is an ORC or Avro file; {_READ_TABLE}",
}
_UNKNOWN: Final = (
    "it is not a .npy, .npz, safetensors, Parquet or Arrow IPC file; open it with its own library, and pass the result "
    "to share() or array(name, data=...)"
)
_SAMPLED_BYTES: Final = 64


class UnsupportedFormatError(ValueError):
    """The message says what the file is, and how to get it into the pool."""


def format_of(source: Location) -> Format:
    """Raises UnsupportedFormatError."""
    beginning, name = source.first_bytes(_SAMPLED_BYTES), source.name.lower()
    for pattern, kind in _BEGINNINGS.items():
        if re.match(pattern, beginning, re.DOTALL):
            return kind
    if beginning and name.endswith((".arrows", ".stream")):  # Before Arrow 0.15, a stream had no marker.
        return "ipc"
    for pattern, cause in _OTHER_BEGINNINGS.items():
        if re.match(pattern, beginning):
            raise UnsupportedFormatError(cause)
    if name in ("zarr.json", ".zarray", ".zattrs", ".zgroup", ".zmetadata"):
        raise UnsupportedFormatError("it is the metadata of a zarr store; load its folder")
    if name.endswith(".json") and not beginning.lstrip().startswith(b"["):
        return "index"
    causes = (cause for suffixes, cause in _OTHER_SUFFIXES.items() if name.endswith(suffixes))
    raise UnsupportedFormatError(next(causes, _UNKNOWN))
