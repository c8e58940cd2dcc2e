"""A write that was cancelled or timed out never overwrites a later one, however late its bytes arrive."""

import socket
import threading
from collections.abc import Iterator

import pytest

from weft.dataplane.endpoint import Endpoint

SIZE = 1 << 16
OLD, NEW = b"A", b"B"
DEADLINE_S = 10


class DelayingProxy:
    """A proxy of an endpoint that holds back the first bytes of `OLD`, on any connection, until `go` is set."""

    def __init__(self, target: tuple[str, int]) -> None:
        self.held, self.go, self.answered = threading.Event(), threading.Event(), threading.Event()
        self._target = target
        self._sockets: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address: tuple[str, int] = self._listener.getsockname()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                near, _ = self._listener.accept()
            except OSError:
                return
            far = socket.create_connection(self._target)
            self._sockets += [near, far]
            is_delayed = threading.Event()
            threading.Thread(target=self._forward, args=(near, far, is_delayed), daemon=True).start()
            threading.Thread(target=self._return, args=(far, near, is_delayed), daemon=True).start()

    def _forward(self, near: socket.socket, far: socket.socket, is_delayed: threading.Event) -> None:
        try:
            while chunk := near.recv(1 << 20):
                if OLD * 64 in chunk and not self.held.is_set():
                    self.held.set()
                    is_delayed.set()
                    self.go.wait(DEADLINE_S)
                far.sendall(chunk)
            far.shutdown(socket.SHUT_WR)
        except OSError:
            pass

    def _return(self, far: socket.socket, near: socket.socket, is_delayed: threading.Event) -> None:
        try:
            while chunk := far.recv(1 << 20):
                if is_delayed.is_set() and self.go.is_set():
                    self.answered.set()
                near.sendall(chunk)
            near.shutdown(socket.SHUT_WR)
        except OSError:
            pass
        finally:
            # If the owner closes the connection, that is an answer too.
            if is_delayed.is_set() and self.go.is_set():
                self.answered.set()

    def close(self) -> None:
        self.go.set()
        self._listener.close()
        for one in self._sockets:
            one.close()


@pytest.fixture
def owner() -> Iterator[Endpoint]:
    with Endpoint.listen(secret=b"tests", name="owner", transport="tcp") as made:
        yield made


@pytest.mark.parametrize("ending", ["cancelled", "timed out"])
def test_abandoned_write_never_overwrites_later_one(owner: Endpoint, ending: str) -> None:
    buffer = bytearray(SIZE)
    proxy = DelayingProxy(owner.address)
    with Endpoint.listen(secret=b"tests", transport="tcp") as other, owner.register(buffer) as memory:
        advert, peer = memory.advertise(), other.connect(proxy.address)
        # Open connections of both kinds, which know the advert.
        peer.write(advert, bytes(SIZE)).wait()
        peer.write_now(advert, bytes(SIZE))
        old = peer.write(advert, OLD * SIZE, timeout=0.3 if ending == "timed out" else None)
        assert proxy.held.wait(DEADLINE_S)
        if ending == "cancelled":
            old.cancel()
        while not old.poll():
            pass
        assert old.state == ("cancelled" if ending == "cancelled" else "failed")
        peer.write_now(advert, NEW * SIZE)
        assert buffer == NEW * SIZE
        proxy.go.set()
        assert proxy.answered.wait(DEADLINE_S), "the late bytes did not arrive"
        assert buffer == NEW * SIZE, "an abandoned write overwrote a later one"
    proxy.close()
