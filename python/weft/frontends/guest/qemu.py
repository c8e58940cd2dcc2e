"""QEMU with a guest whose memory is served by this process.

QEMU runs unmodified, with a small library that hands the guest's memory over. It ends when this process does.
"""

import json
import os
import platform
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from weft.api.client.type_info import prepared
from weft.dataplane import qemu_library
from weft.frontends.guest.firecracker_message import VmmMemory
from weft.frontends.guest.memory_file import MemoryFile
from weft.model.decoding import decode_json
from weft.model.errors import BadArgument, NotSupported, TimedOut

PROGRAM: Final = f"qemu-system-{platform.machine()}"
# QEMU answers at once, unless the machine is overloaded.
_ANSWER_S: Final = 30.0
# Saving and loading take a tenth of a second, and longer if pages have to come first.
_STATE_S: Final = 60.0
_STATE_PAUSE_S: Final = 0.002
_END_S: Final = 10.0
_PART_BYTES: Final = 1 << 20


class _Refusal(msgspec.Struct):
    desc: str = "it gave no reason"


class _Line(msgspec.Struct):
    """An event has neither field."""

    answer: dict[str, Any] | None = msgspec.field(default=None, name="return")
    error: _Refusal | None = None


class Qemu:
    """A running QEMU, its monitor, and the memory that it hands over.

    Serve the memory before anything else: QEMU may wait for a page before it answers.
    """

    def __init__(
        self, arguments: Sequence[str], file: MemoryFile, *, waits: bool = False, is_copy: bool = False
    ) -> None:
        """Start QEMU, with its guest's memory in a file. Raises NotSupported without QEMU.

        With `waits`, its guest begins with a state that is loaded. A copy keeps what it changes to itself, because
        others read the same file.
        """
        self._received = b""
        self._monitor, qemus_monitor = socket.socketpair()
        self._memory_socket, qemus_socket = socket.socketpair()
        self._folder = tempfile.TemporaryDirectory(prefix="weft-")
        library = Path(self._folder.name) / "hand_over.so"
        library.write_bytes(qemu_library())
        # QEMU leaves shared memory out of the state of its devices only if it is a named file.
        backend = f"memory-backend-file,id=weft,share={'off' if is_copy else 'on'},mem-path={file.path}"
        command = [
            PROGRAM,
            *arguments,
            *("-object", f"{backend},size={file.size_bytes},prealloc=off"),
            *("-machine", "memory-backend=weft"),
            *("-chardev", f"socket,id=weft-monitor,fd={qemus_monitor.fileno()}"),
            *("-mon", "chardev=weft-monitor,mode=control"),
            *(("-incoming", "defer") if waits else ()),
        ]
        variables = {
            "LD_PRELOAD": str(library),
            "GUEST_MEMORY_SOCKET": str(qemus_socket.fileno()),
            "GUEST_MEMORY_BYTES": str(file.size_bytes),
        }
        with qemus_monitor, qemus_socket:
            passed = (qemus_monitor.fileno(), qemus_socket.fileno())
            try:
                self.process = subprocess.Popen(command, env=os.environ | variables, pass_fds=passed)  # noqa: S603 - no shell
            except FileNotFoundError:
                raise NotSupported(
                    f"{PROGRAM} is not installed; on Debian it is in the packages qemu-system-x86 and qemu-system-arm"
                ) from None

    def receive_memory(self) -> VmmMemory:
        """The guest's memory, which QEMU hands over once, before the guest begins."""
        try:
            memory = VmmMemory.receive(self._memory_socket, _ANSWER_S)
        except BadArgument:
            # It has nothing else to say on this socket, so it has ended.
            raise NotSupported("QEMU exited; see its message above") from None
        # The library is loaded.
        self._folder.cleanup()
        return memory

    def greet(self) -> None:
        """Begin to use the monitor."""
        self._read_line()
        self.ask("qmp_capabilities")

    def ask(self, command: str, descriptor: int | None = None, **arguments: Any) -> dict[str, Any]:
        """Execute a command of QEMU's monitor whose answer is an object, and return that."""
        text = json.dumps({"execute": command, "arguments": arguments}).encode()
        socket.send_fds(self._monitor, [text], [] if descriptor is None else [descriptor])
        while True:
            if (answer := read_answer(command, self._read_line())) is not None:
                return answer

    @property
    def is_over(self) -> bool:
        """Whether QEMU has ended."""
        return self.process.poll() is not None

    def stop(self) -> None:
        """Make the guest stand still."""
        self.ask("stop")

    def go_on(self) -> None:
        """Let the guest run."""
        self.ask("cont")

    def save_devices(self) -> bytes:
        """The state of the devices of a guest that stands still, without its memory."""
        self._leave_memory_out()
        ours, theirs = os.pipe()
        state = bytearray()
        reader = threading.Thread(target=_read_all, args=(ours, state), daemon=True)
        reader.start()
        try:
            self.ask("getfd", theirs, fdname="weft-state")
        finally:
            os.close(theirs)
        self.ask("migrate", uri="fd:weft-state")
        self._await_state()
        reader.join(_STATE_S)
        return bytes(state)

    def load_devices(self, state: bytes) -> None:
        """Load the state of the devices into a QEMU that waits for it."""
        self._leave_memory_out()
        theirs, ours = os.pipe()
        try:
            self.ask("getfd", theirs, fdname="weft-state")
        finally:
            os.close(theirs)
        writer = threading.Thread(target=_write_all, args=(ours, state), daemon=True)
        writer.start()
        self.ask("migrate-incoming", uri="fd:weft-state")
        self._await_state()
        writer.join(_STATE_S)

    def kill(self) -> None:
        """End QEMU and its guest at once."""
        self.process.kill()
        self.process.wait(_END_S)
        self._monitor.close()
        self._memory_socket.close()
        self._folder.cleanup()

    def _leave_memory_out(self) -> None:
        self.ask("migrate-set-capabilities", capabilities=[{"capability": "x-ignore-shared", "state": True}])

    def _await_state(self) -> None:
        ends_at = time.monotonic() + _STATE_S
        while (status := self.ask("query-migrate").get("status")) != "completed":
            if status in ("failed", "cancelled"):
                raise NotSupported(
                    "QEMU could not migrate its device state; both sides need the same arguments and version"
                )
            if time.monotonic() > ends_at:
                raise TimedOut(f"QEMU did not migrate its device state within {_STATE_S:.0f} s")
            time.sleep(_STATE_PAUSE_S)

    def _read_line(self) -> bytes:
        ends_at = time.monotonic() + _ANSWER_S
        while b"\n" not in self._received:
            self._monitor.settimeout(max(0.001, ends_at - time.monotonic()))
            try:
                part = self._monitor.recv(_PART_BYTES)
            except TimeoutError:
                raise TimedOut(f"QEMU did not respond within {_ANSWER_S:.0f} s") from None
            except ConnectionError:
                part = b""
            if not part:
                raise NotSupported("QEMU exited; see its message above")
            self._received += part
        line, _, self._received = self._received.partition(b"\n")
        return line


def read_answer(command: str, line: bytes) -> dict[str, Any] | None:
    """The answer in a line of the monitor; None for an event. Raises NotSupported."""
    try:
        found = decode_json(line, prepared(_Line))
    except msgspec.DecodeError as error:
        raise NotSupported(
            f"QEMU's answer to `{command}` cannot be read ({error}); check that {PROGRAM} is an unmodified QEMU"
        ) from error
    if found.error is not None:
        raise NotSupported(f"QEMU rejected `{command}`: {found.error.desc}")
    return found.answer


def _read_all(descriptor: int, into: bytearray) -> None:
    with open(descriptor, "rb", buffering=0) as file:
        while part := file.read(_PART_BYTES):
            into += part


def _write_all(descriptor: int, content: bytes) -> None:
    with open(descriptor, "wb") as file:
        try:
            file.write(content)
        except BrokenPipeError:
            return  # QEMU refused it, and says so itself.
