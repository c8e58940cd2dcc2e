"""Uses an array from an engine: `array_engines.py ENGINE [ADDRESS]`. The address is that of the engine's scheduler."""

import os
import socket
import sys

import numpy as np

import weft

EXPECTED = np.arange(3_000 * 70, dtype="f8").reshape(-1, 70)


def fill(array: weft.Array, rows: slice) -> str:
    array[rows] = np.arange(array.size, dtype="f8").reshape(array.shape)[rows]
    return socket.gethostname()


def with_dask(x: weft.Array, address: str | None = None) -> set[str]:
    import dask.array as da
    import xarray
    from dask.array.utils import assert_eq

    options, hosts = {"scheduler": "threads"}, {socket.gethostname()}
    if address is not None:
        from distributed import Client

        options["scheduler"] = client = Client(address)
        client.wait_for_workers(1)
        hosts = set(client.run(socket.gethostname).values())
    # Chunks that share pages, which loses data in a chunked store (xarray issue 8371).
    da.store(da.from_array(EXPECTED, chunks=(777, 13)), x, lock=False, **options)
    for lazy in (da.from_array(x), da.from_array(x.seal(), chunks=(1_001, 33))):
        assert_eq(lazy, EXPECTED, **options)
        for compute in (
            lambda a: a[::-3, 5:60:7].sum(axis=0),
            lambda a: a[[2_999, 4, 4, 1_500]] - a[7],
            lambda a: a.T @ a[:, :3],
            lambda a: a[a[:, 0] % 4 == 0].std(),
            lambda a: a.reshape(30, 100, 70)[None, ..., -1].cumsum(axis=1),
        ):
            assert_eq(compute(lazy), compute(EXPECTED), **options)
    assert da.from_array(x).name == da.from_array(x).name
    means = xarray.DataArray(lazy, dims=("time", "place")).mean("time").compute(**options)
    assert np.allclose(means, EXPECTED.mean(axis=0))
    return hosts


def with_joblib(x: weft.Array) -> set[str]:
    from joblib import Parallel, delayed

    return set(Parallel(n_jobs=2)(delayed(fill)(x, np.s_[first::3]) for first in range(3)))


def with_ray(x: weft.Array, address: str) -> set[str]:
    import ray

    ray.init(address, log_to_driver=False)
    return set(ray.get([ray.remote(fill).remote(x, np.s_[first::5]) for first in range(5)]))


def with_torch(x: weft.Array, method: str) -> set[str]:
    import torch
    from torch.utils.data import DataLoader, StackDataset

    host = fill(x, np.s_[:])
    # A worker that is not forked takes seconds to import PyTorch.
    workers, epochs = (8, 2) if method == "fork" else (2, 1)
    loader = DataLoader(StackDataset(x, x), 256, shuffle=True, num_workers=workers, multiprocessing_context=method)
    for _ in range(epochs):
        rows = torch.cat([batch.clone() for batch, _ in loader]).numpy()
        assert np.array_equal(rows[rows[:, 0].argsort()], EXPECTED)
    assert np.array_equal(torch.cat([batch.clone() for batch in DataLoader(x, 500, num_workers=2)]), EXPECTED)
    return {host}


if __name__ == "__main__":
    array = weft.connect().array(f"engine-{os.getpid()}", EXPECTED.shape, temporary=True)
    worker_hosts = globals()[f"with_{sys.argv[1]}"](array, *sys.argv[2:])
    assert np.array_equal(array, EXPECTED)
    print("right on", *sorted(worker_hosts))
