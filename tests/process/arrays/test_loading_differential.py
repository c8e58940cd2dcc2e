"""`load` and `save` against each format's usual reader. SEEDS is the number of seeds, and SEED the first.

A seed selects a writer and a location. Some seeds then replace their files, and load the same paths again.
"""

import os
import shutil
from functools import partial
from random import Random

import dask
import pytest

from tests.process.arrays.differential.tables import Dask, DuckDb, Pandas, Polars, compare_ipc, compare_parquet
from tests.process.arrays.differential.tensors import compare_numpy, compare_safetensors, compare_transformers
from tests.process.arrays.locations import Folder

COMPARISONS = {
    "pandas": partial(compare_parquet, Pandas()),
    "polars": partial(compare_parquet, Polars()),
    "dask": partial(compare_parquet, Dask()),
    "duckdb": partial(compare_parquet, DuckDb()),
    "pyarrow": compare_ipc,
    "numpy": compare_numpy,
    "safetensors": compare_safetensors,
    "transformers": compare_transformers,
}
CASES = [(library, location) for location in ("local", "bucket") for library in COMPARISONS]
FIRST_SEED = int(os.environ.get("SEED") or 0)
SEED_COUNT = int(os.environ.get("SEEDS") or (1 if os.environ.get("SEED") else 4 * len(CASES)))

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.mark.parametrize(
    ("library", "location", "seed"),
    [(*CASES[seed % len(CASES)], seed) for seed in range(FIRST_SEED, FIRST_SEED + SEED_COUNT)],
    indirect=["location"],
)
def test_weft_and_the_usual_reader_agree(
    library: str, location: Folder, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    pytest.importorskip(library, reason=f"`make test-arrays` installs {library}")
    random = Random(seed)
    monkeypatch.setattr("weft.client.formats.blocks.BLOCK_BYTES", random.choice([4000, 1 << 25]))
    with dask.config.set({"dataframe.convert-string": False, "scheduler": "synchronous"}):
        COMPARISONS[library](random, location)
        if random.random() < 0.15:
            shutil.rmtree(location.root)
            location.root.mkdir()
            COMPARISONS[library](random, location)
