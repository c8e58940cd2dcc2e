"""`large_files.py make|use|compare KIND FOLDER MIB`: a large file of one format, loaded, reduced and saved.

`use` prints its seconds and its peak of additional resident memory as JSON. No step holds the file in memory.
"""

import json
import sys
import time
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from safetensors import safe_open
from safetensors.numpy import save_file

import weft

PART_MIB, COLUMNS = 64, 256
PART_ROWS = (PART_MIB << 20) // (4 * COLUMNS)


def part(number: int) -> np.ndarray:
    return np.random.default_rng(number).random((PART_ROWS, COLUMNS), "f4")


def make(path: Path, parts: int) -> None:
    if path.suffix == ".parquet":
        words = pa.array([f"word number {number}" for number in range(1000)])
        tables = (
            pa.table(
                {
                    **{f"c{at}": column for at, column in enumerate(values)},
                    "text": words.take((values[0] * 999).astype(int)),
                }
            )
            for values in (part(number).reshape(32, -1) for number in range(parts))
        )
        with pq.ParquetWriter(path, (first := next(tables)).schema, use_dictionary=["text"]) as writer:
            writer.write_table(first)
            for table in tables:
                writer.write_table(table)
        return
    content = np.lib.format.open_memmap(whole := path.with_suffix(".npy"), "w+", "f4", (parts * PART_ROWS, COLUMNS))
    for number in range(parts):
        content[number * PART_ROWS :][:PART_ROWS] = part(number)
    content.flush()
    if path.suffix == ".safetensors":
        # One tensor is larger than the allowed memory.
        half = len(content) // 2
        save_file(
            {"large": content[:half], **{f"layer.{at}": one for at, one in enumerate(np.split(content[half:], 64))}},
            path,
        )
        whole.unlink()


def resident_mib(field: str) -> int:
    return int(Path("/proc/self/status").read_text().partition(f"{field}:")[2].split()[0]) >> 10


def use(path: Path, saved: Path) -> None:
    cluster, before, times = weft.connect(), resident_mib("VmRSS"), [time.monotonic()]
    loaded = cluster.load(path, "large")
    times.append(time.monotonic())
    if isinstance(loaded, weft.Array):
        np.savez(saved.with_name("reduced"), mean=loaded.mean(axis=0), std=np.std(loaded), argmax=loaded.argmax())
    times.append(time.monotonic())
    loaded.save(saved)
    times.append(time.monotonic())
    loaded.delete()
    print(json.dumps({"seconds": np.diff(times).round(1).tolist(), "extra_mib": resident_mib("VmHWM") - before}))


def compare(path: Path, saved: Path) -> None:
    if path.suffix == ".npy":
        first, second, reduced = np.load(path, "r"), np.load(saved, "r"), np.load(saved.with_name("reduced.npz"))
        assert (first.shape, first.dtype) == (second.shape, second.dtype)
        assert all(np.array_equal(*pair) for pair in zip(np.split(first, 64), np.split(second, 64), strict=True))
        np.testing.assert_allclose(reduced["mean"], first.mean(0, "f8"), rtol=2e-7)
        np.testing.assert_allclose(reduced["std"], 12**-0.5, rtol=1e-3)
        assert reduced["argmax"] == first.argmax()
    elif path.suffix == ".parquet":
        assert (schema := pq.read_schema(path)) == pq.read_schema(saved)
        assert all(pq.read_table(path, columns=[name]) == pq.read_table(saved, columns=[name]) for name in schema.names)
    else:
        with safe_open(path, "np") as first, safe_open(saved, "np") as second:
            assert (names := first.keys()) == second.keys()
            assert all(np.array_equal(first.get_tensor(name), second.get_tensor(name)) for name in names)


if __name__ == "__main__":
    step, kind, folder, mib = sys.argv[1:]
    source, target = Path(folder, f"source.{kind}"), Path(folder, f"saved.{kind}")
    make(source, int(mib) // PART_MIB) if step == "make" else {"use": use, "compare": compare}[step](source, target)
