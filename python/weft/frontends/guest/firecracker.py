"""A guest whose VMM connects by itself, as Firecracker does when it restores a snapshot."""

import errno
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from weft.client.cluster import Cluster
from weft.client.regions.region import Region
from weft.frontends.guest.control_socket import ControlSocket, GuestAnswer
from weft.frontends.guest.firecracker_message import VmmMemory
from weft.frontends.guest.memory import GuestMemory, passing_bytes
from weft.frontends.guest.regions import new_region, region_of
from weft.frontends.guest.running import RunningGuest
from weft.model.errors import BadArgument
from weft.runtime.peer_credentials import peer_of
from weft.runtime.readable import await_readable, is_readable

_MESSAGE_S: Final = 10.0
_PATH_BYTES_MAX: Final = 107


@contextmanager
def listening(path: Path) -> Iterator[socket.socket]:
    """Listen at a path that only this user reaches. Raises BadArgument if something is there."""
    if len(os.fsencode(path)) > _PATH_BYTES_MAX:
        raise BadArgument(f"--socket {path} is too long for the kernel: at most {_PATH_BYTES_MAX} bytes")
    with socket.socket(socket.AF_UNIX) as listener:
        before = os.umask(0o177)
        try:
            listener.bind(os.fspath(path))
        except OSError as error:
            remedy = "remove it, or name another" if error.errno == errno.EADDRINUSE else "name another"
            raise BadArgument(f"--socket {path} cannot be made: {error.strerror}; {remedy}") from error
        finally:
            os.umask(before)
        try:
            listener.listen(1)
            yield listener
        finally:
            path.unlink(missing_ok=True)


class ConnectedVmm:
    """The program at the other end of a connection. It keeps the connection open for as long as it runs."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self.process_id: Final[int] = peer_of(connection).process

    def receive_memory(self) -> VmmMemory:
        """The guest's memory. Raises BadArgument for anything else."""
        return VmmMemory.receive(self._connection, _MESSAGE_S)

    @property
    def is_over(self) -> bool:
        """Whether it has closed the connection, which it does when it ends."""
        if not is_readable(self._connection):
            return False
        try:
            return not self._connection.recv(1)
        except OSError:
            return True

    def stop(self) -> None:
        """Do nothing: its user has made the guest stand still."""

    def go_on(self) -> None:
        """Do nothing: its user lets the guest go on."""

    def save_devices(self) -> None:
        """Its user saves them."""

    def kill(self) -> None:
        """Leave it alone: it belongs to its user."""


class ServedGuest:
    """Serves one guest. Each method returns when its VMM has ended, or the guest was saved."""

    def __init__(self, cluster: Cluster, name: str, local_bytes: int, tell: Callable[[str], None]) -> None:
        """`tell` gets a sentence when a VMM can connect, and when one has."""
        self._cluster = cluster
        self._name = name
        self._local_bytes = local_bytes
        self._passing_bytes = passing_bytes(local_bytes)
        self._tell = tell

    def begin(self, path: Path, size_bytes: int, replicas: int) -> None:
        """Serve a guest whose memory is empty, and delete that at the end unless the guest was saved."""
        with ControlSocket(self._name) as control, listening(path) as listener:
            region = new_region(self._cluster, self._name, size_bytes, replicas)
            was_saved = False
            try:
                was_saved = self._serve(region, control, listener, path, is_saved=False)
            finally:
                if not was_saved:
                    region.delete()

    def go_on(self, path: Path) -> None:
        """Serve a guest whose memory is in its region."""
        with ControlSocket(self._name) as control, listening(path) as listener:
            self._serve(self._cluster.region(region_of(self._name)), control, listener, path, is_saved=True)

    def copy(self, path: Path, saved: str) -> None:
        """Serve a copy of a saved guest, whose region is sealed. Its changes are its own, and end with it."""
        with ControlSocket(self._name) as control, listening(path) as listener:
            self._serve(self._cluster.region(region_of(saved)), control, listener, path, is_saved=True)

    def _serve(
        self, region: Region, control: ControlSocket, listener: socket.socket, path: Path, *, is_saved: bool
    ) -> bool:
        """Serve the VMM that connects. Returns whether its guest was saved."""
        attachment = region.attach("private" if region.sealed else "exclusive", local=self._passing_bytes)
        try:
            self._tell(f"the memory of the guest {self._name!r} waits for a VMM at {path}")
            _await_vmm(listener, control, self._name)
            connection, _ = listener.accept()
            with connection:
                vmm = ConnectedVmm(connection)
                memory = GuestMemory(
                    attachment, vmm.receive_memory(), self._local_bytes, "at_home" if is_saved else "zeros"
                )
                self._tell(f"process {vmm.process_id} runs the guest {self._name!r}")
                guest = RunningGuest(self._cluster, self._name, vmm, memory, control)
                try:
                    guest.run()
                finally:
                    memory.stop()
                return guest.was_sent
        finally:
            attachment.detach(flush=False)


def _await_vmm(listener: socket.socket, control: ControlSocket, name: str) -> None:
    """Return when a VMM has connected, and refuse requests until then."""
    while listener not in await_readable([listener, control]):
        with control.receive() as received:
            if received is not None:
                received.answer(GuestAnswer(error=f"no VMM runs the guest {name!r} yet"))
