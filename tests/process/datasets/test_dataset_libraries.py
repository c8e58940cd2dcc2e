"""Libraries read through both front ends of the dataset cache unchanged. `make test-datasets` installs them."""

from pathlib import Path
from typing import Any

import fsspec
import numpy as np
import pandas as pd
import pyarrow.dataset
import pytest

from tests.process.conftest import Pool
from tests.process.datasets.test_dataset_mount import mounted, pytestmark  # noqa: F401

h5py, torch, zarr = (
    pytest.importorskip(name, reason="`make test-datasets` installs it") for name in ("h5py", "torch", "zarr")
)

GRID = np.random.default_rng(1).random((600, 500))


class Files(torch.utils.data.Dataset):
    def __init__(self, system: Any, folder: Path) -> None:
        self.system, self.paths = system, sorted(system.ls(str(folder), detail=False))

    def __len__(self) -> int:
        return len(self.paths)

    def __getitem__(self, number: int) -> np.ndarray:
        with self.system.open(self.paths[number]) as file:
            return np.load(file)


@pytest.mark.parametrize("immutable", [False, True])
def test_libraries_read_what_the_source_has(
    pool: Pool, tmp_path: Path, immutable: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    from safetensors.torch import load_file, save_file

    monkeypatch.setattr("weft.client.datasets.source._SETTLED_NS", -1)
    (rows := tmp_path / "source/rows").mkdir(parents=True)
    source, frame = rows.parent, pd.DataFrame({"part": np.arange(600) % 3, "value": GRID[:, 0]})
    for number in range(40):
        np.save(rows / f"{number:02}.npy", GRID[number])
    frame.to_parquet(source / "table", partition_cols=["part"])
    zarr.create_array(source / "grid.zarr", data=GRID, chunks=(200, 200))
    with h5py.File(source / "grid.h5", "w") as file:
        file.create_dataset("grid", data=GRID, chunks=True)
    save_file({"grid": torch.from_numpy(GRID)}, source / "grid.safetensors")
    options = {"url": pool.url, "secret": pool.secret, "immutable": immutable}
    with mounted(pool, source, *["--immutable"] * immutable) as data:
        assert np.array_equal(load_file(data / "grid.safetensors")["grid"], GRID)
        for system, root, url, storage in (
            (fsspec.filesystem("file"), data, str(data), {}),
            (
                fsspec.filesystem("weftcache", **options),
                source,
                f"weftcache::file://{source}",
                {"storage_options": {"weftcache": options}},
            ),
        ):
            loader = torch.utils.data.DataLoader(Files(system, root / "rows"), batch_size=4, num_workers=2)
            assert np.array_equal(torch.cat(list(loader)), GRID[:40])
            assert sorted(pd.read_parquet(f"{url}/table", **storage)["value"]) == sorted(GRID[:, 0])
            assert pyarrow.dataset.dataset(f"{root}/table", filesystem=system).count_rows() == 600
            assert np.array_equal(zarr.open_array(f"{url}/grid.zarr", mode="r", **storage), GRID)
            with system.open(f"{root}/grid.h5") as opened, h5py.File(opened if storage else opened.path) as file:
                assert np.array_equal(file["grid"], GRID)
