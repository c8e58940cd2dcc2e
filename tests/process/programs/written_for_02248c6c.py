"""Uses what release 0.3.0 (02248c6c) added, in the folder of its argument. It ran on that release: do not adapt it."""

import json
import os
import sys
from pathlib import Path

import fsspec
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
from safetensors.numpy import save_file

import weft

os.chdir(sys.argv[1])
Path("saved").mkdir()
grid = np.arange(12, dtype="f4").reshape(3, 4)
with weft.connect() as cluster:
    np.save("grid.npy", grid)
    x = cluster.load("grid.npy")
    assert (x.name, x.mean(), (x + 1).max()) == ("grid", 5.5, 12)
    cluster.array("half", dtype="bfloat16", data=grid).save("saved/half.npy")
    filled = cluster.array("filled", 1 << 18, "i4")
    filled[:] = 7
    assert filled.sum() == 7 << 18

    pd.DataFrame({"month": ["01", "12"], "n": [1, 2]}).to_parquet("sales", partition_cols=["month"])
    Path("sales/README.md").write_text("Sales by month")
    cluster.load("sales").save("saved/sales.parquet")
    assert cluster.shared("sales", copy=True).to_pydict() == {"n": [1, 2], "month": [1, 12]}
    assert pq.read_table("saved/sales.parquet")["month"].to_pylist() == [1, 12]

    Path("model").mkdir()
    save_file({"embed.weight": grid}, "model/one.safetensors", {"head.weight": "embed.weight", "step": "7"})
    Path("model/model.safetensors.index.json").write_text(
        json.dumps({"weight_map": {"embed.weight": "one.safetensors"}})
    )
    cluster.load("model", tensors="numpy").save("saved/model.safetensors")
    state = cluster.load("saved/model.safetensors", replace=True, tensors="numpy").open(copy=True)
    assert np.array_equal(state["embed.weight"], state["head.weight"])
    assert state.metadata["step"] == "7"
    assert ([*cluster.arrays()], [*cluster.shared_values()]) == (["filled", "grid", "half"], ["model", "sales"])

    with fsspec.open(f"weftcache::file://{Path.cwd()}/grid.npy") as file:
        assert np.array_equal(np.load(file), grid)
print("right")
