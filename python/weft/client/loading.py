"""Loads a file or a folder into the pool. See `Cluster.load`."""

import re
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING

from weft.client.arrays.staging import Replaces, check_name, store_array
from weft.client.connection.session import Session
from weft.client.formats import doubts
from weft.client.formats.folders import INDEX_SUFFIX, choose_files
from weft.client.formats.location import Files, Location
from weft.client.formats.npy import read_npy, read_npz
from weft.client.formats.recognition import Format, format_of
from weft.client.formats.safetensors import TensorReader
from weft.client.formats.sliceable import sliceable_source
from weft.client.formats.source_attributes import source_attributes
from weft.client.formats.url_errors import unmasked
from weft.client.formats.zarr_stores import Node, has_zarr_name, node_at, open_zarr
from weft.client.sharing.stored_arrays import store_arrays, with_metadata
from weft.model.errors import BadArgument, WeftError
from weft.model.region import Replicas
from weft.model.url_redaction import redact, redacted_errors

if TYPE_CHECKING:
    from weft.client.formats.tables import TableSource


def default_name(source: Location) -> str:
    """The file's name without its suffix, in the characters that names may have."""
    stem = INDEX_SUFFIX.sub("", source.name)
    stem = stem if stem != source.name else stem.rpartition(".")[0] or stem
    return re.sub(r"[^A-Za-z0-9_.-]", "_", stem)[:128]


def load(
    session: Session,
    source: Location,
    name: str,
    replicas: Replicas,
    replaces: Replaces,
    tensors: str | None,
    *,
    as_is: bool,
) -> None:
    """Raises BadArgument with the cause if the source cannot be read, and OSError if it cannot be opened."""
    if tensors not in (None, "torch", "numpy"):
        raise BadArgument(f"tensors must be 'torch' or 'numpy', not {tensors!r}")
    check_name(session, name, replaces)
    doubt = doubts.accept if as_is else doubts.refuse
    with redacted_errors(), _causes_named(source):
        source.forget_listings()
        # An HTTP server may have the files of a store, and no page for its folder.
        node = node_at(source) if has_zarr_name(source) else None
        is_folder = node is not None or source.is_folder()
        if is_folder and (node := node or node_at(source)) is not None:
            _load_zarr(session, source, node, name, replicas, replaces)
            return
        kind, files = choose_files(source, doubt) if is_folder else (format_of(source), {source.name: source})
        if kind in ("npy", "npz"):
            with source.open() as file:
                if kind == "npz":
                    store_arrays(session, name, read_npz(file), replicas, replaces)
                else:
                    store_array(session, name, array := read_npy(file), array.dtype, {}, replicas, replaces)
        elif kind in ("safetensors", "index"):
            as_torch = find_spec("torch") is not None if tensors is None else tensors == "torch"
            with TensorReader(doubt, as_torch=as_torch) as reader:
                found = reader.read_index(*files.values()) if kind == "index" else reader.read([*files.values()])
                store_arrays(session, name, with_metadata(*found), replicas, replaces)
        else:
            from weft.client.sharing.arrow_streaming import store_table

            store_table(session, name, _table(kind, source, files, doubt), replicas, replaces, doubt)


def _load_zarr(
    session: Session, source: Location, node: Node, name: str, replicas: Replicas, replaces: Replaces
) -> None:
    try:
        array = open_zarr(source, node)
        blocks = sliceable_source(array)
        store_array(session, name, blocks, blocks.dtype, source_attributes(array), replicas, replaces)
    except WeftError, NotImplementedError:
        raise
    except (KeyError, RuntimeError) as error:  # For incomplete metadata, and from codecs.
        raise ValueError(f"it is damaged ({type(error).__name__}: {error}); copy it again") from error


def _table(kind: Format, source: Location, files: Files, doubt: doubts.Doubt) -> "TableSource":
    from weft.client.formats.tables import read_ipc, read_parquet

    if kind == "delta":
        from weft.client.formats.delta import read_delta

        return read_delta(source, files)
    return read_ipc(source) if kind == "ipc" else read_parquet(files, doubt)


@contextmanager
def _causes_named(source: Location) -> Iterator[None]:
    try:
        yield
    except WeftError:
        raise
    except ModuleNotFoundError as error:
        raise BadArgument(f"{source} cannot be loaded without {error.name}; install it") from None
    except (zipfile.BadZipFile, zlib.error) as error:
        raise BadArgument(f"{source} cannot be loaded: it is damaged ({redact(error)}); copy it again") from error
    except (OSError, ValueError, TypeError, EOFError, NotImplementedError) as error:
        if (actual := unmasked(error)) is not error:
            raise actual from None
        # pyarrow reports damaged files as plain OSErrors without a number.
        if isinstance(error, OSError) and (
            error.errno is not None or isinstance(error, FileNotFoundError | PermissionError)
        ):
            raise
        raise BadArgument(f"{source} cannot be loaded: {redact(error)}") from error
