"""A lender in a separate process, for the other benchmarks. It prints its port, and ends with its standard input."""

import ctypes
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from benches.rounds import beside
from weft.dataplane.endpoint import Advert, Endpoint, Peer
from weft.dataplane.lender import Lender
from weft.model.attachment import Mode, Right
from weft.model.grant import Grant, grant_key, mint
from weft.model.ids import ClusterId, Generation, RegionId

CLUSTER_ID = b"a bench's id 016"
SECRET = b"a bench's secret"
REGION_ID = "r0000000000000001"
INCARNATION = 77
PR_SET_PDEATHSIG = 1


def grant() -> bytes:
    """A grant that lasts longer than any benchmark."""
    whole = Grant(
        cluster_id=ClusterId(CLUSTER_ID),
        region_id=RegionId(REGION_ID),
        generation=Generation(1),
        mode=Mode.EXCLUSIVE,
        rights=Right.READ | Right.WRITE,
        holder="bench",
        expires_at_ms=int(time.time() * 1000) + 3_600_000,
    )
    return mint(whole, grant_key(SECRET))


@contextmanager
def lender(size_bytes: int) -> Iterator[tuple[Peer, Advert]]:
    """Runs the lender's process. Yields a TCP connection with the congestion control under test, and its extent."""
    caller = Endpoint.caller(
        cluster_id=CLUSTER_ID, secret=SECRET, name="bench", congestion=congestion(), transport="tcp"
    )
    with beside([sys.executable, "-m", "benches.lender", str(size_bytes)]) as port, caller:
        yield caller.connect(("127.0.0.1", int(port))), Advert.of_extent(REGION_ID, 0, INCARNATION, size_bytes, grant())


def congestion() -> str | None:
    return os.environ.get("WEFT_TCP_CONGESTION") or None


def main() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    server = Lender.listen(
        host="127.0.0.1",
        port_first=0,
        port_last=0,
        cluster_id=CLUSTER_ID,
        secret=SECRET,
        name="lender",
        incarnation=INCARNATION,
        congestion=congestion(),
    )
    server.reserve_extent(REGION_ID, 0, int(sys.argv[1]), 1)
    print(server.port, flush=True)
    sys.stdin.read()
    server.close()


if __name__ == "__main__":
    main()
