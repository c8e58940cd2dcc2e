"""What `load` and `shared` read: headers of arrays, indices, the logs of tables, and the manifests of values."""

import gzip
import io
import json
import os
import zipfile
from collections import OrderedDict
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import date
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import numpy as np

from tests.fuzz.running import Parser
from weft.client.arrays.opening import describe_array
from weft.client.formats import doubts
from weft.client.formats.blocks import BlockSource
from weft.client.formats.element_types import dtype_of
from weft.client.formats.folders import choose_files
from weft.client.formats.location import Location
from weft.client.formats.npy import read_npy, read_npz
from weft.client.formats.recognition import format_of
from weft.client.formats.safetensors import TensorReader
from weft.client.loading import _causes_named
from weft.client.sharing.stored_arrays import outline_of
from weft.client.sharing.stored_form import HEAD_BYTES, Packer, manifest_end
from weft.client.sharing.values import node_of, root_of, stored_value, value_of

_DESCRS = (b"'<f4'", b"[('a', '<i2', (2,)), (('t', 'b'), '|S3')]", b"'<M8[ns]'")
_NPY = [b"{'descr': %s, 'fortran_order': %s, 'shape': (2, 3)}" % (d, o) for d in _DESCRS for o in (b"True", b"False")]
_TENSORS = (
    b'{"__metadata__":{"tied.a":"a"},"a":{"dtype":"F32","shape":[2,3],"data_offsets":[0,24]},'
    b'"empty":{"dtype":"U8","shape":[4,0],"data_offsets":[24,24]}}'
)
_ICEBERG = {
    "current-snapshot-id": 1,
    "snapshots": [{"snapshot-id": 1, "summary": {"total-data-files": "1", "total-delete-files": 0}}],
    "current-schema-id": 0,
    "schemas": [{"schema-id": 0, "fields": [{"id": 1, "name": "a"}]}],
}
_FOLDERS = (
    b"part-00001-of-00001.parquet\nREADME.md",
    b"k=1/g_1-2_100.parquet\n.hoodie/100.commit\n.hoodie/200.replacecommit",
    b"model-00001-of-00001.safetensors\nconfig.json",
)
_VALUE = {
    "a": [1, 2**70, 2**20_000, 1j, (None, "\udce9"), b"x" * 5_000, date(2020, 1, 2), Decimal("1.5")],
    "b": OrderedDict(c=np.zeros((2, 3), "f4"), d=np.float32(1), e=np.str_("a\0")),
}
_OUTLINE = [
    "dict",
    [["plain", "a"], ["plain", "b"]],
    [
        ["state", "torch", ["torch.Tensor", "bfloat16", [2, 3], [0, 12]], ["dict", [], []]],
        ["ndarray", "'<f4'", [2], [64, 8]],
    ],
]
COMPRESSIONS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)


def parsers() -> list[Parser]:
    archive, iceberg, part = io.BytesIO(), json.dumps(_ICEBERG).encode(), {"a.parquet": b""}
    np.savez_compressed(archive, a=np.arange(6), b=np.zeros((2, 0)))
    shard = with_length(_TENSORS, 8) + bytes(24)
    return [
        _loader(".npy", lambda content: {"a": content}, [_npy(_NPY[0])]),
        _loader(".npy header", lambda header: {"a": _npy(header)}, _NPY),
        _loader(".npz", lambda content: {"a": content}, [archive.getvalue(), *map(npz_with, COMPRESSIONS)]),
        _loader("safetensors", lambda content: {"a": content}, [shard]),
        _loader("safetensors header", lambda header: {"a": with_length(header, 8) + bytes(24)}, [_TENSORS]),
        _loader(
            "model index",
            lambda index: {"model.safetensors.index.json": index.replace(b"/", b""), "s": shard},
            [b'{"weight_map":{"a":"s"}}'],
        ),
        _loader(
            "config.json",
            lambda text: {"config.json": text, "w.safetensors": shard},
            [b'{"transformers_weights":"w.safetensors"}'],
        ),
        _loader("Spark log", lambda log: part | {"_spark_metadata/0": log}, [b'v1\n{"path":"file:///t/a.parquet"}']),
        _loader("Iceberg log", lambda log: part | {"metadata/v1.metadata.json": log}, [iceberg]),
        _loader(
            "gzipped log", lambda log: part | {"metadata/v1.gz.metadata.json": log}, [gzip.compress(iceberg, mtime=0)]
        ),
        _loader("file names", lambda names: dict.fromkeys(_file_names(names), shard), _FOLDERS),
        Parser("dtype", lambda descr: dtype_of(descr.decode("latin-1")), _DESCRS),
        manifest_parser("manifest", _VALUE),
        Parser("manifest of tensors", read_outline, [msgspec.msgpack.encode(_OUTLINE)]),
    ]


def npz_with(compression: int) -> bytes:
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        archive.writestr(zipfile.ZipInfo("a.npy"), _npy(_NPY[1])[:-24], compression)
    return content.getvalue()


class _Link:
    """The region of a shared value."""

    def __init__(self, content: bytes) -> None:
        self._content = content

    def read(self, ranges: tuple[int, list[object], int], _start: int, into: memoryview) -> None:
        into[:] = self._content[ranges[0] :][: len(into)]


def read_outline(manifest: bytes, length: int | None = None) -> None:
    """As `save`, which reads tensors without PyTorch."""
    head = b"WEFTVAL1" + (len(manifest) if length is None else length).to_bytes(8, "little") + manifest
    content = head + bytes(-len(head) % 64 + 128)
    outline = outline_of(_Link(content), len(content))
    for source in outline.values() if isinstance(outline, dict) else [outline]:
        if isinstance(source, BlockSource):
            assert 0 <= source.nbytes <= 128, "an array is larger than the parts"


def _npy(header: bytes) -> bytes:
    return b"\x93NUMPY\x02\x00" + with_length(header, 4) + bytes(48)


def with_length(header: bytes, width: int) -> bytes:
    return len(header).to_bytes(width, "little") + header


def _file_names(lines: bytes) -> list[str]:
    """Those that a folder can have."""
    paths = [[os.fsdecode(part[:255]) for part in line.split(b"/")[:4]] for line in lines.replace(b"\0", b"").split()]
    names = ["/".join(parts) for parts in paths[:20] if {"", ".", ".."}.isdisjoint(parts)]
    return [name for name in names if not any(other.startswith(f"{name}/") for other in names)]


def _loader(name: str, files_of: Callable[[bytes], dict[str, bytes]], seeds: Iterable[bytes]) -> Parser:
    def parse(content: bytes) -> None:
        with TemporaryDirectory(dir=".") as folder:
            files = files_of(content)
            for file, data in files.items():
                Path(folder, file).parent.mkdir(parents=True, exist_ok=True)
                Path(folder, file).write_bytes(data)
            # `load` documents OSError for a file that is missing, such as a shard.
            with suppress(OSError):
                load_without_pool(Location(f"{folder}/a" if list(files) == ["a"] else folder))

    return Parser(name, parse, list(seeds))


def load_without_pool(source: Location) -> None:
    """As `load`, except that the blocks go nowhere, and the files of tables are only chosen."""
    with _causes_named(source), TensorReader(doubts.refuse, as_torch=False) as reader:
        kind, files = choose_files(source, doubts.refuse) if source.is_folder() else (format_of(source), {"": source})
        if kind in ("npy", "npz"):
            with source.open() as file:
                _read_blocks([read_npy(file)] if kind == "npy" else read_npz(file).values())
        elif kind in ("safetensors", "index"):
            found = reader.read_index(*files.values()) if kind == "index" else reader.read([*files.values()])
            _read_blocks(found.by_name.values())


def _read_blocks(sources: Iterable[BlockSource]) -> None:
    for source in sources:
        describe_array(source.dtype, source.shape)
        for _ in source.blocks():
            pass


def manifest_parser(name: str, value: object) -> Parser:
    packer, pieces = Packer(node_of, allow_pickle=False), []
    packer.finish(root_of(value, packer))[1](pieces.append)
    stored = b"".join(piece.tobytes() for piece in pieces)
    manifest = stored[HEAD_BYTES : manifest_end(np.frombuffer(stored, np.uint8))]

    def parse(content: bytes) -> object:
        head = stored[:8] + with_length(content, 8)
        whole = np.frombuffer(head + bytes(-len(head) % 64) + stored[-packer.parts_bytes :], np.uint8)
        return stored_value(whole, whole.copy, value_of, allow_pickle=False)

    return Parser(name, parse, [manifest])


def parts_parser(name: str, value: object) -> Parser:
    """Changes the parts of a value, and keeps its manifest."""
    packer, pieces = Packer(node_of, allow_pickle=False), []
    packer.finish(root_of(value, packer))[1](pieces.append)
    head, *parts = (piece.tobytes() for piece in pieces)

    def parse(content: bytes) -> object:
        whole = np.frombuffer(head + content[: packer.parts_bytes].ljust(packer.parts_bytes, b"\0"), np.uint8)
        return stored_value(whole, whole.copy, value_of, allow_pickle=False)

    return Parser(name, parse, [b"".join(parts)])
