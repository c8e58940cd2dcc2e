"""Recognizes a file or a folder by its content, and loads it into the pool. See `Cluster.load`."""

import re
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Final, Literal

from weft.client.arrays.staging import Replaces, check_name, store_array
from weft.client.formats.location import Location
from weft.client.formats.npy import read_npy, read_npz
from weft.client.formats.safetensors import TensorReader
from weft.client.session import Session
from weft.client.sharing.stored_arrays import store_arrays, with_metadata
from weft.model.errors import BadArgument, WeftError

Format = Literal["npy", "npz", "parquet", "ipc", "safetensors", "index"]

_INDEX_SUFFIX: Final = ".safetensors.index.json"
_BEGINNINGS: Final[dict[bytes, Format]] = {
    rb"\x93NUMPY": "npy",
    rb"PK\x03\x04|PK\x05\x06": "npz",
    rb"PAR1|PARE": "parquet",
    rb"ARROW1|\xff\xff\xff\xff": "ipc",
    rb".{4}\0{4}\s*\{": "safetensors",
}
_OTHERS: Final = {
    rb"version https://git-lfs": "it is a Git LFS pointer; run `git lfs pull`",
    rb"\x89HDF": "it is an HDF5 file; open it with h5py, and pass a dataset to array(name, data=...)",
    rb"\x1f\x8b|\x28\xb5\x2f\xfd|BZh|\xfd7zXZ": "it is compressed; decompress it first",
    rb"FEA1": "it is a Feather file of version 1; write it again with pyarrow",
    rb"\Z": "it is empty",
}
_SAMPLED_BYTES: Final = 64


def default_name(source: Location) -> str:
    """The file's name without its suffix, in the characters that names may have."""
    stem = source.name.removesuffix(_INDEX_SUFFIX)
    stem = stem if stem != source.name else stem.rpartition(".")[0] or stem
    return re.sub(r"[^A-Za-z0-9_.-]", "_", stem)[:128]


def load(session: Session, source: Location, name: str, replicas: int, replaces: Replaces, tensors: str | None) -> None:
    """Raises BadArgument with the cause if the source cannot be read, and OSError if it cannot be opened."""
    if tensors not in (None, "torch", "numpy"):
        raise BadArgument(f"tensors must be 'torch' or 'numpy', not {tensors!r}")
    check_name(session, name, replaces)
    with _causes_named(source):
        folder = source if source.is_folder() else None
        kind, files = (_format_of(source), [source]) if folder is None else _parts_of(folder)
        if kind in ("npy", "npz"):
            with source.open() as file:
                if kind == "npz":
                    store_arrays(session, name, read_npz(file), replicas, replaces)
                else:
                    store_array(session, name, array := read_npy(file), array.dtype, replicas, replaces)
        elif kind in ("safetensors", "index"):
            as_torch = find_spec("torch") is not None if tensors is None else tensors == "torch"
            with TensorReader(as_torch=as_torch) as reader:
                found = reader.read_index(files[0]) if kind == "index" else reader.read(files)
                store_arrays(session, name, with_metadata(*found), replicas, replaces)
        else:
            from weft.client.formats.tables import read_ipc, read_parquet
            from weft.client.sharing.arrow_streaming import store_table

            store_table(
                session, name, read_ipc(source) if kind == "ipc" else read_parquet(files, folder), replicas, replaces
            )


def _format_of(source: Location) -> Format:
    with source.open() as file:
        beginning = file.read(_SAMPLED_BYTES)
    for pattern, kind in _BEGINNINGS.items():
        if re.match(pattern, beginning, re.DOTALL):
            return kind
    if source.name.endswith(".json"):
        return "index"
    if beginning and source.name.endswith((".arrows", ".stream")):  # Before Arrow 0.15, a stream had no marker.
        return "ipc"
    causes = (cause for pattern, cause in _OTHERS.items() if re.match(pattern, beginning))
    raise ValueError(next(causes, "it is not a .npy, .npz, safetensors, Parquet or Arrow IPC file"))


def _parts_of(folder: Location) -> tuple[Format, list[Location]]:
    files = folder.files()
    # A model's folder may have other variants in folders of their own.
    own = [file for file in files if file.path.removeprefix(folder.path).strip("/") == file.name]
    if indices := [file for file in own if file.name.endswith(_INDEX_SUFFIX)]:
        if len(indices) > 1:
            raise ValueError(f"it has several models; load one, such as {indices[0].name}")
        return "index", indices
    if shards := [file for file in own if file.name.endswith(".safetensors")]:
        return "safetensors", shards
    # Hive gives its parts no suffix.
    parts = [file for file in files if file.name.endswith((".parquet", ".pq", ".parq")) or "." not in file.name]
    if not (parts := [file for file in parts if "." in file.name] or parts) or _is_zarr(own):
        raise ValueError("it has no Parquet or safetensors files; for a zarr array, pass it to array(name, data=...)")
    return "parquet", parts


def _is_zarr(files: list[Location]) -> bool:
    return any(file.name == "zarr.json" for file in files)


@contextmanager
def _causes_named(source: Location) -> Iterator[None]:
    try:
        yield
    except WeftError:
        raise
    except ModuleNotFoundError as error:
        raise BadArgument(f"{source} cannot be loaded without {error.name}; install it") from None
    except (OSError, ValueError, TypeError, EOFError, NotImplementedError, zipfile.BadZipFile, zlib.error) as error:
        # pyarrow reports damaged files as plain OSErrors without a number.
        if isinstance(error, OSError) and (
            error.errno is not None or isinstance(error, FileNotFoundError | PermissionError)
        ):
            raise
        raise BadArgument(f"{source} cannot be loaded: {error}") from error
