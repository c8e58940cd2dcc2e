"""The floor of many hosts: each fetches an equal share from every other over plain TCP, all at once."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

_PORT = 9_000


class PlainTcp:
    """Serves zeros to the other hosts, and fetches from them."""

    def __init__(self, address: str, others: list[str]) -> None:
        self._others = others
        self._peers: list[socket.socket] = []
        self._threads = ThreadPoolExecutor(len(others))
        self._server = socket.create_server((address, _PORT))
        self._server.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")  # Weft's default.
        for _ in others:
            threading.Thread(target=self._serve, daemon=True).start()

    def connect(self) -> None:
        self._peers = [socket.create_connection((address, _PORT)) for address in self._others]

    def fetch(self, size_bytes: int) -> None:
        """This host's own share is not transferred, just as its lender's share does not cross the link."""
        share = size_bytes // (len(self._peers) + 1)
        for peer in self._peers:
            peer.sendall(share.to_bytes(8))
        sizes = self._threads.map(lambda peer: len(peer.recv(share, socket.MSG_WAITALL)), self._peers)
        assert set(sizes) == {share}, "a host closed its connection"

    def _serve(self) -> None:
        connection, _ = self._server.accept()
        while request := connection.recv(8, socket.MSG_WAITALL):
            connection.sendall(bytes(int.from_bytes(request)))
