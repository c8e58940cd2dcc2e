"""Arrays, shared values, files, objects, caches and regions through `weft.connect()`.

Each case is measured before the next is made, so its functions may use the variables of the loop around it.
"""
# ruff: noqa: B023

import itertools
import mmap
from collections.abc import Iterator

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import safetensors.numpy

from benches.features.comparison import Case
from benches.features.setting import MANAGER, SIZES, SYNCED, Setting, changed, random_bytes, read_part, write_synced

_SHAPE = (4096, 4096)
_INDICES = {
    "one element": (5, 7),
    "one row": 5,
    "256 random rows": np.random.default_rng(1).integers(4096, size=256),
    "every other column of 512 rows": np.s_[:512, ::2],
    "64 MiB": np.s_[:],
}


def arrays(setting: Setting) -> Iterator[Case]:
    cluster, manager = setting.cluster, setting.manager
    yield Case(
        "create and delete a small array",
        MANAGER,
        lambda: (cluster.array("small", (100, 100), "f4"), cluster.delete("small")),
        lambda: manager.zeros((100, 100), "f4"),
    )
    content = np.random.default_rng(2).random(_SHAPE, "f4")
    ours, theirs = cluster.array("x", data=content), manager.zeros(_SHAPE, "f4")
    theirs[:] = content
    for label, index in _INDICES.items():
        value = content[index].copy()
        yield Case(f"read {label}", MANAGER, lambda: ours[index], lambda: theirs[index])
        yield Case(
            f"write {label}", MANAGER, lambda: ours.__setitem__(index, value), lambda: theirs.__setitem__(index, value)
        )
    yield Case("sum 64 MiB", MANAGER, ours.sum, lambda: theirs[:].sum())
    cluster.delete("x")


def values(setting: Setting) -> Iterator[Case]:
    cluster, shared = setting.cluster, setting.manager.dict()
    for label, value in {
        "a tiny dict": {"epochs": 10},
        "200,000 ints": list(range(200_000)),
        "2,000 arrays of 1 KiB": _tensors(2_000, 256),
        "16 arrays of 4 MiB": _tensors(16, 1 << 20),
    }.items():
        cluster.share("v", value)
        shared["v"] = value
        yield Case(f"share {label}", MANAGER, lambda: cluster.share("v", value), lambda: shared.update(v=value))
        yield Case(f"read {label}", MANAGER, lambda: cluster.shared("v", copy=True), lambda: shared["v"])
    cluster.delete("v")


def files(setting: Setting) -> Iterator[Case]:
    tensors = (".safetensors", safetensors.numpy.save_file, safetensors.numpy.load_file)
    parquet = (".parquet", pq.write_table, pq.read_table)
    npy = (".npy", lambda value, path: np.save(path, value), np.load)
    for label, value, (suffix, write, read) in (
        ("2,000 tensors of 1 KiB", _tensors(2_000, 256), tensors),
        ("16 tensors of 4 MiB", _tensors(16, 1 << 20), tensors),
        ("Parquet, 1,000 rows", pa.table(_tensors(8, 1_000)), parquet),
        ("Parquet, 1M rows", pa.table(_tensors(8, 1 << 20)), parquet),
        (".npy, 1 KiB", np.ones(256, "f4"), npy),
        (".npy, 64 MiB", np.ones(_SHAPE, "f4"), npy),
    ):
        write(value, path := setting.folder / f"file{suffix}")

        def load() -> object:
            return setting.cluster.load(path, "loaded", replace=True, tensors="numpy")

        yield Case(f"load {label}", "its library", load, lambda: read(path))
        loaded = load()
        yield Case(f"save {label}", "its library", lambda: loaded.save(path), lambda: write(value, path))
    setting.cluster.delete("loaded")


def objects(setting: Setting) -> Iterator[Case]:
    cluster, path = setting.cluster, setting.folder / "object"
    for label, size_bytes in SIZES.items():
        write_synced(path, content := random_bytes(size_bytes))
        digest = cluster.put(content)
        yield Case(f"put {label}", SYNCED, lambda: cluster.put(changed(content)), lambda: write_synced(path, content))
        yield Case(f"get {label}", "local file", lambda: cluster.get(digest), path.read_bytes)
    offsets = itertools.cycle(np.random.default_rng(3).integers(size_bytes - 4096, size=1_000).tolist())
    with cluster.open(digest) as ours, path.open("rb") as theirs:
        yield Case(
            "read 4 KiB of an open object",
            "local file",
            lambda: read_part(ours, next(offsets)),
            lambda: read_part(theirs, next(offsets)),
        )


def caches(setting: Setting) -> Iterator[Case]:
    shared = setting.manager.dict()
    with setting.cluster.cache("blocks", timeout=10) as cache:
        for label, size_bytes in {"1 KiB": 1 << 10, "4 MiB": 4 << 20}.items():
            cache.write("key", content := random_bytes(size_bytes))
            shared["key"] = content
            yield Case(
                f"write {label}", MANAGER, lambda: cache.write("key", content), lambda: shared.update(key=content)
            )
            yield Case(f"read {label}", MANAGER, lambda: cache.read("key"), lambda: shared["key"])


def regions(setting: Setting) -> Iterator[Case]:
    path = setting.folder / "mapped"
    for label, size_bytes in SIZES.items():
        write_synced(path, content := random_bytes(size_bytes))
        region = setting.cluster.region("r", size=size_bytes)

        def write_region() -> None:
            with region.attach("exclusive") as memory:
                memory.write(0, content)

        def write_mapped() -> None:
            with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
                memory[:] = content
                memory.flush()

        yield Case(f"attach, write {label} and flush", "mapped file, synced", write_region, write_mapped)
        region.delete()


def _tensors(count: int, length: int) -> dict[str, np.ndarray]:
    return {f"t{number}": row for number, row in enumerate(np.random.default_rng(4).random((count, length), "f4"))}
