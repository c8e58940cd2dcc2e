"""Times transfers between two endpoints: `python -m benches.endpoint OPERATION BYTES COUNT WAY [hot|walk]` prints JSON.

Another process owns 64 MiB. With `walk`, successive transfers use successive parts of it; with `hot`, all use the first
bytes. OPERATION is read, write, or vector, which reads sixteen separate ranges in one call. WAY is tcp, ipc, or mapped,
which is ipc with memory that Weft allocated.
"""

import os
import sys

import numpy as np

import weft
from benches.rounds import beside
from benches.timed_transfers import WALK_BYTES, content, time_transfers
from weft.client.connection.security import configure_encryption, configure_tls
from weft.dataplane.endpoint import Endpoint

SECRET = b"a secret for figures"
RANGES = 16


def transport_of(way: str) -> str:
    return "ipc" if way == "mapped" else way


def endpoint(name: str, way: str) -> Endpoint:
    configure_tls(os.environ)
    configure_encryption(os.environ, SECRET)
    congestion = os.environ.get("WEFT_TCP_CONGESTION") or None
    return Endpoint.listen(secret=SECRET, name=name, transport=transport_of(way), congestion=congestion)


def own(way: str) -> None:
    with endpoint("owner", way) as owner:
        memory: memoryview | np.ndarray = content()
        if way == "mapped":
            memory = owner.allocate(WALK_BYTES)
            np.frombuffer(memory, dtype=np.uint8)[:] = content()
        with owner.register(memory) as registered:
            print(owner.metadata.hex(), registered.advertise().encode().hex(), flush=True)
            sys.stdin.read()


def main() -> None:
    if sys.argv[1] == "own":
        own(sys.argv[2])
        return
    operation, size_bytes, count, way = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4]
    hot = sys.argv[5:] == ["hot"]
    with beside([sys.executable, "-m", "benches.endpoint", "own", way]) as line:
        metadata, advert_text = line.split()
        advert = weft.Advert(bytes.fromhex(advert_text))
        with endpoint("reader", way) as other, other.connect(bytes.fromhex(metadata)) as peer:
            assert peer.transport == transport_of(way)
            operation, ranges = ("read", RANGES) if operation == "vector" else (operation, 1)
            time_transfers(peer, advert, operation, size_bytes, count, ranges=ranges, hot=hot)


if __name__ == "__main__":
    main()
