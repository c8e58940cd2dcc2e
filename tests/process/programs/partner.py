"""A peer for tests: `partner.py TRANSPORT BYTES [allocated]` shares that much memory until it is ended.

With `allocated`, Weft allocates the memory. The program prints its metadata and an advert of the memory.

For a notification "echo" of (tag, length) it receives a message of that length under the tag and sends it back under
the next tag. For "hash" it answers with the SHA-256 of its memory.
"""

import contextlib
import hashlib
import struct
import sys

import weft
from weft.dataplane.endpoint import Endpoint


def main() -> None:
    transport, size = sys.argv[1], int(sys.argv[2])
    with contextlib.ExitStack() as stack:
        endpoint = stack.enter_context(Endpoint.listen(secret=b"tests", name="partner", transport=transport))
        memory = endpoint.allocate(size) if sys.argv[3:] == ["allocated"] else bytearray(size)
        registered = stack.enter_context(endpoint.register(memory))
        print(f"partner {endpoint.metadata.hex()} {registered.advertise().encode().hex()}", flush=True)
        peers: dict[str, weft.Peer] = {}
        while True:
            for notice in endpoint.notifications(timeout=60):
                if notice.sender not in peers:
                    met = endpoint.accept(timeout=5)
                    assert met is not None
                    peers[met.name] = met
                peer = peers[notice.sender]
                if notice.name == b"echo":
                    tag, length = struct.unpack("<QQ", notice.content)
                    buffer = bytearray(length)
                    assert peer.recv(buffer, tag=tag).wait() == length
                    peer.send(buffer, tag=(tag + 1) % 2**64).wait()
                else:
                    peer.notify(b"hash", hashlib.sha256(memory).digest()).wait()


if __name__ == "__main__":
    main()
