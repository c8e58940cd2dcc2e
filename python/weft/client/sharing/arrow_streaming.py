"""Publishes a table that need not fit into local memory, in the stored form of `arrow_values`.

A region's size is fixed when it is created, and only decoding tells a column's. So a source is read twice, unless
it is small enough to be kept.
"""

from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from weft.client.arrays.copying import progress
from weft.client.arrays.staging import Replaces, staged
from weft.client.connection.session import Session
from weft.client.formats import blocks
from weft.client.formats.doubts import Doubt
from weft.client.formats.location import WriteOnlyFile
from weft.client.formats.tables import TableSource
from weft.client.regions.array_link import ArrayLink
from weft.client.sharing.arrow_values import compacted, unsafe_extension
from weft.client.sharing.publishing import write_stored
from weft.client.sharing.stored_form import Packer, Write
from weft.client.sharing.values import node_of
from weft.model.array import ArrayDescription
from weft.model.region import Replicas

_KEPT_BLOCKS_MAX: Final = 2
"""A second reading would hold as many."""


def store_table(
    session: Session, name: str, source: TableSource, replicas: Replicas, replaces: Replaces, doubt: Doubt
) -> None:
    """Raises ValueError if the source cannot be shared, or changes meanwhile."""
    fields = [_without_unknown_extension(field, doubt) for field in source.schema]
    source = source._replace(schema=pa.schema(fields, source.schema.metadata))
    if (extension := unsafe_extension(source.schema.serialize())) is not None:
        raise ValueError(f"it has the Arrow extension type {extension!r}, which may run code; store plain columns")
    rows, sizes = 0, [0] * (len(source.schema) + 1)
    kept: list[list[Any]] = [[] for _ in sizes]
    for count, streams in _streams(source):
        rows += count
        sizes = [size + sum(map(len, pieces)) for size, pieces in zip(sizes, streams, strict=True)]
        is_kept = sum(sizes) <= _KEPT_BLOCKS_MAX * blocks.BLOCK_BYTES
        for earlier, pieces in zip(kept, streams, strict=True):
            if is_kept:
                earlier += pieces
            else:
                earlier.clear()
    packer = Packer(node_of, allow_pickle=False)
    parts = [packer.part(size, partial(_produce, pieces)) for size, pieces in zip(sizes, kept, strict=True)]
    root = ["pyarrow.Table", parts[0], parts[1:]]
    size_bytes, produce = packer.finish(root)
    description = ArrayDescription(label="pyarrow.Table", shape=(rows, len(source.schema)))
    with staged(session, name, size_bytes, description, replicas, replaces) as link:
        if is_kept:
            write_stored(link, f"loading {name}", size_bytes, produce)
        else:
            _write_again(link, name, source, packer.head(root), parts)


def _produce(pieces: list[Any], write: Write) -> None:
    for piece in pieces:
        write(np.frombuffer(piece, np.uint8))


def _write_again(link: ArrayLink, name: str, source: TableSource, head: bytes, parts: list[list[int]]) -> None:
    """Read the source a second time, and write each chunk's pieces to the parts."""
    sizes, written = [size_bytes for _, size_bytes in parts], [0] * len(parts)
    joined = (list(map(b"".join, streams)) for _, streams in _streams(source))
    with progress(f"loading {name}", sum(sizes)) as advance, closing(blocks.prefetched(joined)) as chunks:
        link.write((0, [], len(head)), 0, memoryview(head))
        for chunk in chunks:
            for number, (data, (offset, size_bytes)) in enumerate(zip(chunk, parts, strict=True)):
                if 0 < len(data) <= size_bytes - written[number]:
                    link.write((len(head) + offset, [], size_bytes), written[number], memoryview(data))
                written[number] += len(data)
            advance(sum(written))
        if written != sizes:
            raise ValueError("it has changed while it was read; load it again")


def _without_unknown_extension(field: Any, doubt: Doubt) -> Any:
    """A type that is not registered here has been read as its storage type, and only metadata names it."""
    name = (field.metadata or {}).get(b"ARROW:extension:name")
    if name is None or unsafe_extension(pa.schema([field]).serialize()) is None:
        return field
    dropped = name.decode(errors="replace")
    doubt(
        f"the column {field.name!r} would be {field.type}, without its extension type {dropped!r}; read it with its "
        "own library and pass it to share()"
    )
    return field.with_metadata(
        {key: text for key, text in field.metadata.items() if not key.startswith(b"ARROW:extension:")}
    )


def _streams(source: TableSource) -> Iterator[tuple[int, list[list[Any]]]]:
    """For each chunk, its rows and the next pieces of each IPC stream: that of the schema, then one for each column."""
    schemas = [source.schema, *(pa.schema([("", field.type)]) for field in source.schema)]
    streams: list[list[Any]] = [[] for _ in schemas]
    sinks = [pa.PythonFile(WriteOnlyFile(pieces.append), mode="w") for pieces in streams]
    writers = list(map(pa.ipc.new_stream, sinks, schemas, strict=True))
    for chunk in source.chunks():
        for writer, column in zip(writers[1:], chunk.columns, strict=True):
            writer.write_table(compacted(pa.table({"": column}), prunes=False))
        yield len(chunk), streams
        for pieces in streams:
            pieces.clear()
    for writer in writers:
        writer.close()
    yield 0, streams
