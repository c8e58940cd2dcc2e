"""Read a PyTorch tensor from another process, and send one back.

    python examples/torch_tensor.py

One process advertises bfloat16 weights. The other reads them directly into its own tensor and returns a gradient,
without pickling or intermediate copies.
"""

import multiprocessing
import os
import secrets
import sys
from multiprocessing.connection import Connection

import weft

try:
    import torch  # type: ignore[import-not-found,unused-ignore]
except ImportError:
    sys.exit("this example requires PyTorch: pip install torch (kv_blocks.py runs without it)")

ROWS, COLUMNS, GRADIENT = 512, 1024, 1


def keep(channel: Connection) -> None:
    """Advertise the weights and receive a gradient."""
    weights = torch.arange(ROWS * COLUMNS).reshape(ROWS, COLUMNS).remainder(251).to(torch.bfloat16)
    with weft.Endpoint(name="keeper") as endpoint, endpoint.register(weights) as memory:
        channel.send((endpoint.metadata, memory.advertise(writable=False).encode()))
        peer = endpoint.accept(timeout=10)
        assert peer is not None, "no peer connected"
        gradient = torch.empty(ROWS, COLUMNS, dtype=torch.float32)
        received = peer.recv(gradient, tag=GRADIENT).wait()
        assert gradient.equal(weights.to(torch.float32) * 2)
        print(f"keeper received a gradient of {received} bytes from {peer.name}", flush=True)


def work(channel: Connection) -> None:
    """Read the weights and send a gradient."""
    metadata, advert = channel.recv()
    weights = torch.empty(ROWS, COLUMNS, dtype=torch.bfloat16)
    with weft.Endpoint(name="worker") as endpoint, endpoint.connect(metadata) as peer:
        moved = peer.read_now(weft.Advert(advert), weights)
        print(f"worker read weights of {moved} bytes, by {peer.transport}", flush=True)
        peer.send(weights.to(torch.float32) * 2, tag=GRADIENT).wait()


def main() -> None:
    """Run both processes and check their exit codes."""
    # Both processes need the same secret. Generate one, so that the example needs no cluster.
    os.environ.setdefault("WEFT_SECRET", secrets.token_hex(32))
    spawn = multiprocessing.get_context("spawn")
    left, right = spawn.Pipe()
    first = spawn.Process(target=keep, args=(left,))
    second = spawn.Process(target=work, args=(right,))
    first.start()
    second.start()
    second.join(60)
    first.join(60)
    assert first.exitcode == second.exitcode == 0


if __name__ == "__main__":
    main()
