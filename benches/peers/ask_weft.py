"""Weft: one-sided transfers between two endpoints over TCP, although a faster transport would work on one machine."""

import itertools
import os
import sys
from collections.abc import Callable

import numpy as np

from benches.peers.timing import FILLED, WALK_BYTES, Operation, beside, end_with_parent, finish, measure_all, operations
from weft.dataplane.endpoint import Advert, Endpoint, Peer

SECRET = b"a bench's secret"


def endpoint(name: str) -> Endpoint:
    congestion = os.environ.get("WEFT_TCP_CONGESTION") or None
    return Endpoint.listen(secret=SECRET, name=name, congestion=congestion, transport="tcp")


def serve() -> None:
    end_with_parent()
    with endpoint("target") as here, here.register(np.full(WALK_BYTES, FILLED, np.uint8)) as memory:
        print(here.metadata.hex(), memory.advertise().encode().hex(), flush=True)
        sys.stdin.read()


def calls(peer: Peer, advert: Advert, operation: Operation, view: memoryview) -> Callable[[int], None]:
    """Prepares the parts, like NIXL's descriptors, so that only the transfer is measured."""
    size = operation.size_bytes
    cut = [
        [(advert, offset, view[offset : offset + size]) for offset in operation.offsets(index)]
        for index in range(max(1, WALK_BYTES // (size * operation.ranges)))
    ]
    if operation.ranges > 1:
        many, vectors = getattr(peer, f"{operation.kind}v_now"), itertools.cycle(cut)
        return lambda _: many(next(vectors))
    one, single = (
        getattr(peer, f"{operation.kind}_now"),
        itertools.cycle((part, offset) for ((_, offset, part),) in cut),
    )

    def call(_: int) -> None:
        part, offset = next(single)
        one(advert, part, offset=offset)

    return call


def main() -> None:
    wanted = operations()
    other = beside("serve")
    assert other.stdout is not None
    metadata, advertised = (bytes.fromhex(word) for word in other.stdout.readline().split())
    advert = Advert(advertised)
    memory = np.ones(WALK_BYTES, np.uint8)  # Ones, because the pages of zeros are allocated only at their first use.
    here = endpoint("initiator")
    peer = here.connect(metadata)
    with here.register(memory):
        results = measure_all(wanted, lambda operation: calls(peer, advert, operation, memoryview(memory)), memory)
    finish(results)


if __name__ == "__main__":
    serve() if sys.argv[1:] == ["serve"] else main()
