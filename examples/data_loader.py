"""Read a shared dataset in shuffled batches from eight worker processes.

    weft up  &&  python examples/data_loader.py

`RegionDataset` also works with PyTorch's DataLoader.
"""

import multiprocessing
from collections.abc import Iterator

import numpy as np

import weft

SAMPLES, FEATURES, BATCH, WORKERS = 4096, 256, 64, 8


class RegionDataset:
    """Samples in a sealed region. Each process attaches it on first use."""

    def __init__(self, region: weft.Region) -> None:
        self.region = region
        self.samples: np.ndarray | None = None

    def __len__(self) -> int:
        return SAMPLES

    def __getitem__(self, index: int) -> np.ndarray:
        if self.samples is None:
            self.memory = self.region.attach("read")
            self.samples = self.memory.numpy("f4", shape=(SAMPLES, FEATURES))
        return self.samples[index]

    def __getstate__(self) -> dict[str, object]:
        return {"region": self.region, "samples": None}  # Mappings cannot be pickled.


dataset: RegionDataset


def init_worker(given: RegionDataset) -> None:
    """Store the dataset in the worker, so that it attaches only once."""
    global dataset
    dataset = given


def load(indices: list[int]) -> np.ndarray:
    """Load one batch in a worker."""
    return np.stack([dataset[index] for index in indices])


def batches(given: RegionDataset) -> Iterator[np.ndarray]:
    """Yield shuffled batches from the workers."""
    order = np.random.default_rng(7).permutation(len(given)).reshape(-1, BATCH).tolist()
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["numpy", "weft.client"])  # Import once, not per worker.
    with context.Pool(WORKERS, init_worker, (given,)) as workers:
        yield from workers.imap(load, order)


def main() -> None:
    """Write the samples, and read each once."""
    with weft.connect() as cluster:
        region = cluster.region("samples", size=SAMPLES * FEATURES * 4)
        with region.attach("exclusive") as memory:
            table = memory.numpy("f4", shape=(SAMPLES, FEATURES))
            table[:] = np.arange(SAMPLES, dtype="f4")[:, None]
            del table
        region.seal()
        seen = np.concatenate([batch[:, 0] for batch in batches(RegionDataset(region))])
        print(f"{len(seen)} samples in batches of {BATCH}, each once: {sorted(seen) == list(range(SAMPLES))}")
        region.delete(force=True)


if __name__ == "__main__":
    main()
