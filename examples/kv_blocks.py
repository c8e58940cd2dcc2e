"""Transfer KV cache blocks from a prefill process to a decode process.

    python examples/kv_blocks.py

The cache is a PyTorch tensor if torch is installed, and a NumPy array otherwise.
"""

import multiprocessing
import os
import secrets
from multiprocessing.connection import Connection
from typing import Any

import numpy as np

import weft

LAYERS, BLOCKS, BLOCK_FLOATS = 4, 256, 2048
WANTED = [3, 4, 5, 60, 61, 200]


def cache() -> Any:
    """Allocate an empty KV cache."""
    try:
        import torch  # type: ignore[import-not-found,unused-ignore]
    except ImportError:
        return np.zeros((LAYERS, BLOCKS, BLOCK_FLOATS), np.float32)
    return torch.zeros((LAYERS, BLOCKS, BLOCK_FLOATS), dtype=torch.float32)


def prefill(channel: Connection) -> None:
    """Fill and advertise the cache, then wait until decode has fetched its blocks."""
    filled = cache()
    for layer in range(LAYERS):
        for block in WANTED:
            filled[layer, block] = layer * 1000 + block
    with weft.Endpoint(name="prefill") as endpoint, endpoint.register(filled) as memory:
        channel.send((endpoint.metadata, memory.advertise(writable=False).encode()))
        for notice in endpoint.notifications(timeout=10):
            print(f"{notice.sender} {notice.content.decode()}")


def decode(channel: Connection) -> None:
    """Fetch the required blocks of all layers in one call."""
    metadata, advert_bytes = channel.recv()
    mine, advert = cache(), weft.Advert(advert_bytes)
    view = np.asarray(mine)
    items = [
        (advert, (layer * BLOCKS + block) * BLOCK_FLOATS * 4, view[layer, block])
        for layer in range(LAYERS)
        for block in WANTED
    ]
    with weft.Endpoint(name="decode") as endpoint, endpoint.connect(metadata) as peer:
        moved = peer.readv_now(items)
        assert all((view[layer, block] == layer * 1000 + block).all() for layer in range(LAYERS) for block in WANTED)
        peer.notify(b"fetched", f"fetched {len(items)} blocks, {moved} bytes, by {peer.transport}".encode()).wait()


def main() -> None:
    """Run both processes and check their exit codes."""
    # Both processes need the same secret. Generate one, so that the example needs no cluster.
    os.environ.setdefault("WEFT_SECRET", secrets.token_hex(32))
    spawn = multiprocessing.get_context("spawn")
    left, right = spawn.Pipe()
    first = spawn.Process(target=prefill, args=(left,))
    second = spawn.Process(target=decode, args=(right,))
    first.start()
    second.start()
    second.join(30)
    first.join(30)
    assert first.exitcode == second.exitcode == 0


if __name__ == "__main__":
    main()
