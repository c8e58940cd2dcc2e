"""Shares memory of a GPU or of the host, and sends, receives or hashes it as lines on its input say: KIND SIZE."""

import hashlib
import json
import sys

import numpy as np

from harness.gpu.driver import Driver, GpuArray
from weft.dataplane.endpoint import Endpoint

SECRET = b"the secret of these tests"


def main() -> None:
    kind, size = sys.argv[1], int(sys.argv[2])
    content = np.random.default_rng(size).integers(0, 256, size, np.uint8).tobytes()
    memory = GpuArray(Driver(), content) if kind == "gpu" else bytearray(content)
    del content
    with Endpoint.listen(secret=SECRET, name="owner") as endpoint, endpoint.register(memory) as registered:
        greeting = {"metadata": endpoint.metadata.hex(), "advert": registered.advertise().encode().hex()}
        print(json.dumps(greeting), flush=True)
        peer = endpoint.accept(timeout=10)
        assert peer is not None
        for line in sys.stdin:
            match line.strip():
                case "receive":
                    peer.recv(memory).wait()
                case "send":
                    peer.send(memory).wait()
            print(hashlib.blake2b(bytes(memory)).hexdigest(), flush=True)


if __name__ == "__main__":
    main()
