"""Hands a running guest over to another machine, or only to its region, where it is saved."""

import time
from collections.abc import Callable
from typing import Final, Protocol

from weft.client.cluster import Cluster
from weft.frontends.guest.control_socket import GuestAnswer
from weft.frontends.guest.memory import GuestMemory
from weft.frontends.guest.regions import await_begin, check_successor, machine_of, region_of
from weft.frontends.guest.saved_guest import forget_state, save_state
from weft.model.errors import BadArgument
from weft.model.sizes import format_size

# How long another machine may take to go on. It has the guest's region from then on, or anybody may take it.
_TAKEN_S: Final = 30.0
# Rounds of sending what the guest has changed before it stops. Each takes as long as the guest has to change more.
_ROUNDS_MAX: Final = 8
_FEW_BYTES: Final = 2 << 20


class Vmm(Protocol):
    """The program that runs the guest."""

    @property
    def is_over(self) -> bool:
        """Whether it has ended."""

    def stop(self) -> None:
        """Make the guest stand still."""

    def go_on(self) -> None:
        """Let it run again."""

    def save_devices(self) -> bytes | None:
        """The state of the devices of a guest that stands still; None if the VMM's user saves it."""

    def kill(self) -> None:
        """End it at once."""


class Steps:
    """When each step was done, in seconds since `begin`."""

    def __init__(self) -> None:
        self._began_s = time.monotonic()
        self.done_s: dict[str, float] = {}

    def begin(self) -> None:
        """Count from now."""
        self._began_s = time.monotonic()

    def done(self, step: str) -> None:
        """Note that a step is done."""
        self.done_s[step] = round(time.monotonic() - self._began_s, 3)

    def __str__(self) -> str:
        return ", ".join(f"{step} after {done_s:.3f} s" for step, done_s in self.done_s.items())


class HandOver:
    """Sends one guest away, if it is asked to."""

    def __init__(self, cluster: Cluster, name: str, vmm: Vmm, memory: GuestMemory) -> None:
        self._cluster = cluster
        self._name = name
        self._vmm = vmm
        self._memory = memory
        self.was_sent = False

    def send(self, node: str | None, is_given_up: Callable[[], bool]) -> GuestAnswer:
        """Send the guest to a machine that waits for it, or only into its region.

        It stays here if the user gives up before it stands still. Later, nothing is gained by that.
        """
        attachment = self._memory.attachment
        if attachment.mode != "exclusive":
            raise BadArgument(f"{self._name!r} is a copy whose changes are only local, so it cannot be migrated")
        if node is not None:
            check_successor(self._cluster, self._name, node)
        steps = Steps()
        sent_bytes = self._send_ahead(is_given_up)
        if is_given_up():
            return GuestAnswer(
                error=f"the guest {self._name!r} stays on this machine because the command was interrupted"
            )
        steps.done("sent ahead")
        self._vmm.stop()
        steps.begin()
        state = None
        try:
            if (state := self._vmm.save_devices()) is not None:
                save_state(attachment, state)
            steps.done("devices saved")
            rest_bytes = self._memory.send_written()
            attachment.flush()
            steps.done("rest sent")
        except BaseException:
            if state is not None:
                # The guest must not begin again from here later.
                forget_state(attachment)
            self._vmm.go_on()
            raise
        self._memory.stop()
        self.was_sent = True
        attachment.detach(flush=False)
        steps.done("region released")
        sent = f"{format_size(sent_bytes)} pre-copied, {format_size(rest_bytes)} while paused"
        try:
            if node is None:
                text = f"the guest {self._name!r} is saved in {region_of(self._name)}; {sent}"
            else:
                # QEMU's copy of the memory is needed no more, whoever takes the region.
                holder = await_begin(self._cluster.region(region_of(self._name)), _TAKEN_S)
                text = f"the guest {self._name!r} resumed on {machine_of(holder)}; {sent}"
                steps.done("region taken")
        finally:
            self._vmm.kill()
        return GuestAnswer(text=text, steps_s=steps.done_s)

    def _send_ahead(self, is_given_up: Callable[[], bool]) -> int:
        """Send what the guest has changed to the lenders while it runs, until little remains. Returns the bytes."""
        total_bytes = 0
        for _ in range(_ROUNDS_MAX):
            sent_bytes = self._memory.send_written()
            self._memory.attachment.flush()
            total_bytes += sent_bytes
            if sent_bytes <= _FEW_BYTES or is_given_up():
                break
        return total_bytes
