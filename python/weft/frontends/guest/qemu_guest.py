"""Guests of QEMU: one that begins, one that goes on after a save or on another machine, and copies of a saved one."""

import hashlib
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Final

from weft.client.cluster import Cluster
from weft.client.regions.attachment import Attachment
from weft.client.regions.region import Mode, Region
from weft.frontends.guest.control_socket import ControlSocket
from weft.frontends.guest.memory import GuestMemory, passing_bytes
from weft.frontends.guest.memory_file import MemoryFile
from weft.frontends.guest.qemu import Qemu
from weft.frontends.guest.qemu_arguments import memory_bytes
from weft.frontends.guest.regions import (
    await_end,
    machine_of,
    new_region,
    processes_here,
    saved_region,
    waiting_for,
)
from weft.frontends.guest.running import RunningGuest
from weft.frontends.guest.saved_guest import STATE_BYTES_MAX, find_state, forget_state
from weft.frontends.guest.sending import Steps
from weft.model.errors import AttachmentConflict, BadArgument, RegionNotReady

# How long the process that has sent a guest may take to end, if it is on this machine.
_LEFT_S: Final = 30.0


class QemuGuest:
    """Starts one guest of QEMU. Each method returns when the guest has ended or was sent away."""

    def __init__(
        self, cluster: Cluster, name: str, arguments: Sequence[str], local_bytes: int, tell: Callable[[str], None]
    ) -> None:
        """`tell` gets a sentence when the guest begins."""
        self._cluster = cluster
        self._name = name
        self._arguments = arguments
        self._local_bytes = local_bytes
        self._tell = tell
        self._size_bytes = memory_bytes(arguments)
        self._passing_bytes = passing_bytes(local_bytes)
        self.qemu: Qemu | None = None
        self._keeps_region = False
        """Whether the guest's memory is still needed when this process is done with it."""

    def begin(self, replicas: int) -> int:
        """Run a new guest, and delete its memory at the end. Returns QEMU's exit status."""
        with ControlSocket(self._name) as control, ExitStack() as ending:
            region = new_region(self._cluster, self._name, self._size_bytes + STATE_BYTES_MAX, replicas)
            ending.callback(self._delete_unless_kept, region)
            attachment = ending.enter_context(_attached(region, "exclusive", self._passing_bytes))
            qemu = ending.enter_context(self._started())
            memory = GuestMemory(attachment, qemu.receive_memory(), self._local_bytes, "zeros")
            qemu.greet()
            self._tell(f"the guest {self._name!r} runs")
            return self._run(qemu, memory, control)

    def go_on(self) -> int:
        """Continue a saved guest, as soon as no other machine runs it. Returns QEMU's exit status."""
        region = saved_region(self._cluster, self._name, self._size_bytes)
        self._keeps_region = True
        with ExitStack() as ending, self._started(waits=True) as qemu, ExitStack() as waiting:
            ending.callback(self._delete_unless_kept, region)
            handed_over = qemu.receive_memory()
            qemu.greet()
            waiting.enter_context(waiting_for(self._cluster, self._name))
            steps = Steps()
            if (attachment := self._take(region, qemu, steps)) is None:
                return qemu.process.wait()
            ending.callback(attachment.detach, flush=False)
            steps.done("region attached")
            state = self._state_in(attachment)
            memory = GuestMemory(attachment, handed_over, self._local_bytes, "at_home")
            qemu.load_devices(state)
            steps.done("devices loaded")
            forget_state(attachment)
            attachment.flush()
            self._keeps_region = False
            qemu.go_on()
            steps.done("running")
            # All else can take its time.
            waiting.close()
            self._tell(f"the guest {self._name!r} goes on here: {steps}")
            with self._control() as control:
                return self._run(qemu, memory, control)

    def _take(self, region: Region, qemu: Qemu, steps: Steps) -> Attachment | None:
        """Attach the guest's region as soon as no other machine runs the guest; None if QEMU ends before."""
        has_waited = False
        while not qemu.is_over:
            steps.begin()
            try:
                return region.attach("exclusive", local=self._passing_bytes)
            except AttachmentConflict:
                # It would have been detached if it had ended on this machine.
                if not has_waited and region.refresh().info.attachments:
                    holder = region.info.attachments[0].holder
                    self._tell(f"waiting for the guest {self._name!r}, which runs on {holder}")
                    has_waited = True
            await_end(region, gives_up=lambda: qemu.is_over)
        return None

    def copy(self, saved: str) -> int:
        """Run a copy of a saved guest, whose region is sealed. Its changes are its own, and end with it."""
        with ControlSocket(self._name) as control, ExitStack() as ending:
            steps = Steps()
            region = saved_region(self._cluster, saved, self._size_bytes)
            attachment = ending.enter_context(_attached(region, "read", self._passing_bytes))
            state = self._state_in(attachment)
            identity = f"{region.info.region_id}-{hashlib.sha256(state).hexdigest()[:16]}"
            processes = partial(processes_here, region, machine_of(self._cluster.holder))
            common = ending.enter_context(MemoryFile.in_common(identity, self._size_bytes, processes))
            steps.done("region attached")
            qemu = ending.enter_context(self._started(waits=True, common=common))
            memory = GuestMemory(attachment, qemu.receive_memory(), self._local_bytes, "common", common)
            qemu.greet()
            steps.done("QEMU started")
            qemu.load_devices(state)
            qemu.go_on()
            steps.done("running")
            self._tell(f"the guest {self._name!r} runs, a copy of {saved!r}: {steps}")
            return self._run(qemu, memory, control)

    def _run(self, qemu: Qemu, memory: GuestMemory, control: ControlSocket) -> int:
        """Run a guest that has begun."""
        guest = RunningGuest(self._cluster, self._name, qemu, memory, control)
        try:
            guest.run()
        finally:
            memory.stop()
            self._keeps_region = guest.was_sent
        return 0 if guest.was_sent else qemu.process.wait()

    def _delete_unless_kept(self, region: Region) -> None:
        if not self._keeps_region:
            region.delete()

    def _control(self) -> ControlSocket:
        """The socket of a guest that has come here. The process that has sent it may have to end first."""
        try:
            return ControlSocket(self._name, _LEFT_S)
        except BadArgument:
            other = f"{self._name}-{os.getpid()}"
            self._tell(
                f"another guest called {self._name!r} runs on this machine; commands reach this one as {other!r}"
            )
            return ControlSocket(other)

    def _state_in(self, attachment: Attachment) -> bytes:
        if (state := find_state(attachment)) is None:
            raise RegionNotReady(
                f"{attachment.region} has no saved guest: {self._name!r} exited without being migrated or saved",
                region=attachment.region,
            )
        return state

    @contextmanager
    def _started(self, *, waits: bool = False, common: MemoryFile | None = None) -> Iterator[Qemu]:
        with nullcontext(common) if common else MemoryFile.create("weft-guest", self._size_bytes) as file:
            qemu = Qemu(self._arguments, file, waits=waits, is_copy=common is not None)
            self.qemu = qemu
            try:
                yield qemu
            finally:
                if not qemu.is_over:
                    qemu.kill()


@contextmanager
def _attached(region: Region, mode: Mode, local_bytes: int) -> Iterator[Attachment]:
    attachment = region.attach(mode, local=local_bytes)
    try:
        yield attachment
    finally:
        attachment.detach(flush=False)
