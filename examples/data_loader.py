"""Read a shared dataset in shuffled batches from four worker processes. Run `weft up` first."""

import multiprocessing

import numpy as np

import weft

if __name__ == "__main__":
    samples = weft.connect().array("samples", shape=(4096, 256), dtype="f4")
    samples[:] = np.arange(4096)[:, None]
    batches = np.random.default_rng().permutation(4096).reshape(-1, 64)
    with multiprocessing.get_context("spawn").Pool(4) as workers:
        seen = np.concatenate(workers.map(samples.read, batches))[:, 0]
    print(f"{len(seen)} samples in batches of 64, each once: {sorted(seen) == list(range(4096))}")
    samples.delete()
