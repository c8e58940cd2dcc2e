"""`reconnecting.py TRANSPORT METADATA ADVERT` connects to a peer, reads and disconnects, again and again.

Each line of input is a number of rounds, after which it prints "done". A round reads once blocking, and once async.
"""

import asyncio
import sys

import weft
from weft.dataplane.endpoint import Endpoint


def main() -> None:
    transport, metadata, advert = sys.argv[1], bytes.fromhex(sys.argv[2]), weft.Advert(bytes.fromhex(sys.argv[3]))
    with Endpoint.listen(secret=b"tests", transport=transport) as endpoint, endpoint.connect(metadata) as first:
        assert first.transport == transport

        async def connect_and_read_async() -> None:
            with endpoint.connect(first.address) as peer:
                await peer.read(advert, bytearray(100))

        for rounds in sys.stdin:
            for _ in range(int(rounds)):
                with endpoint.connect(first.address) as peer:
                    peer.read_now(advert, bytearray(100))
                asyncio.run(connect_and_read_async())
            print("done", flush=True)


if __name__ == "__main__":
    main()
