"""Two endpoints with uccl's interface, and memory with addresses."""

import ctypes
import time
from typing import Any

from weft.client.transfers.uccl import Endpoint


class Buffer:
    """Memory with an address."""

    def __init__(self, content: bytes) -> None:
        self.memory = ctypes.create_string_buffer(content, len(content))
        self.ptr, self.size = ctypes.addressof(self.memory), len(content)

    @property
    def content(self) -> bytes:
        return self.memory.raw


class Pair:
    """Two endpoints, with a connection in each direction."""

    def __init__(self, **options: Any) -> None:
        self.owner = Endpoint(secret=b"tests", name="owner", **options)
        self.other = Endpoint(secret=b"tests", name="other", **options)
        ok, self.to_owner = self.other.add_remote_endpoint(self.owner.get_metadata())
        assert ok
        ok, ip, device, self.to_other = self.owner.accept()
        assert (ok, ip, device) == (True, "127.0.0.1", "")

    def succeeds(self, endpoint: Endpoint, transfer: int) -> bool:
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            ok, done = endpoint.poll_async(transfer)
            if done:
                return ok
            time.sleep(0.001)
        raise AssertionError("the transfer did not end")


def item_of(pair: Pair, buffer: Buffer) -> bytes:
    ok, mr = pair.owner.reg(buffer.ptr, buffer.size)
    assert ok
    ok, item = pair.owner.advertise(mr, buffer.ptr, buffer.size)
    assert ok
    return item
