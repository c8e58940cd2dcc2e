"""A TCP proxy on the loopback interface."""

import contextlib
import socket
import threading
from dataclasses import dataclass, field

from tests.process.conftest import DEADLINE_S


@dataclass
class RecordingProxy:
    """A proxy of one port that records all traffic in both directions. While it `is_cut`, it forwards nothing."""

    target: int
    traffic: bytearray = field(default_factory=bytearray)
    is_cut: bool = False

    def __post_init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def close(self) -> None:
        # Closing alone does not wake the thread in accept().
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join(DEADLINE_S)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(near,), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        with near, contextlib.suppress(OSError):
            near.settimeout(DEADLINE_S)
            with socket.create_connection(("127.0.0.1", self.target), timeout=DEADLINE_S) as far:
                back = threading.Thread(target=self._forward, args=(far, near), daemon=True)
                back.start()
                self._forward(near, far)
                back.join(DEADLINE_S)

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 18)) and not self.is_cut:
                self.traffic += data
                sink.sendall(data)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
