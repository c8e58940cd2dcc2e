"""Slots: buffers of a node's endpoint through which objects are transferred, each lent to one peer at a time.

A slot is an ordinary advertised buffer, so its bytes use the best transport, including memory mapped on the same
machine. Each use has its own advert. Before the next advert is made, the last one is revoked, which waits until its
user no longer accesses the memory.
"""

from collections.abc import Buffer

from weft.dataplane.endpoint import Advert, Endpoint, Registration


class Slots:
    """The slots of one endpoint, by name. One thread at a time may use a slot."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._slots: dict[str, tuple[memoryview, Registration]] = {}
        self._lent: dict[str, Advert] = {}

    def back(self, slot: str, size_bytes: int) -> None:
        """Allocate a slot. Raises NoMemory when the machine has no memory left."""
        memory = self._endpoint.allocate(size_bytes)
        self._slots[slot] = memory, self._endpoint.register(memory)

    def lend(self, slot: str, *, write: bool, lasts_ms: int) -> bytes:
        """Revoke the slot's advert and return a new one for the next user.

        Raises Busy while the last user still reads or writes.
        """
        _, registration = self._slots[slot]
        if slot in self._lent:
            registration.withdraw(self._lent[slot])
            del self._lent[slot]
        self._lent[slot] = registration.advertise(writable=write, ttl=lasts_ms / 1000)
        return self._lent[slot].encode()

    def read(self, slot: str, into: Buffer) -> None:
        """Copy from the start of a slot."""
        view = memoryview(into)
        view[:] = self._slots[slot][0][: len(view)]

    def write(self, slot: str, data: Buffer) -> None:
        """Copy to the start of a slot."""
        view = memoryview(data)
        self._slots[slot][0][: len(view)] = view
