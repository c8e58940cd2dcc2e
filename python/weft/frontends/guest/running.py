"""A guest that runs on this machine: serves its memory, and answers requests until it has ended or was sent away."""

import time
from typing import Final

from weft.client.cluster import Cluster
from weft.frontends.guest.control_socket import ControlSocket, GuestAnswer, Received
from weft.frontends.guest.memory import GuestMemory
from weft.frontends.guest.sending import HandOver, Vmm
from weft.model.errors import BadArgument, WeftError
from weft.model.sizes import format_size
from weft.runtime.readable import is_readable

_LOOKED_S: Final = 0.2
_MAINTAINED_S: Final = 1.0
_ENDING_S: Final = 1.0
_PAUSE_S: Final = 0.01


class RunningGuest:
    """A guest, the program that runs it, and its memory."""

    def __init__(self, cluster: Cluster, name: str, vmm: Vmm, memory: GuestMemory, control: ControlSocket) -> None:
        self._name = name
        self._vmm = vmm
        self._memory = memory
        self._control = control
        self._hand_over = HandOver(cluster, name, vmm, memory)

    @property
    def was_sent(self) -> bool:
        """Whether the guest has left this machine, and stands still in its region or runs elsewhere."""
        return self._hand_over.was_sent

    def run(self) -> None:
        """Return when the guest has ended or was sent away. Raises BadArgument when it cannot go on."""
        maintain_at_s = time.monotonic()
        while not self._vmm.is_over and not self.was_sent:
            if time.monotonic() >= maintain_at_s:
                self._memory.maintain()
                maintain_at_s = time.monotonic() + _MAINTAINED_S
            if (trouble := self._memory.trouble) is not None and not self._ends_now():
                self._vmm.kill()
                raise BadArgument(f"the guest {self._name!r} cannot continue: {trouble}")
            if not is_readable(self._control, _LOOKED_S):
                continue
            with self._control.receive() as received:
                if received is None:
                    continue
                try:
                    answer = self._carry_out(received)
                except WeftError as error:
                    answer = GuestAnswer(error=str(error))
                received.answer(answer)

    def _ends_now(self) -> bool:
        """Whether the VMM is just ending. Its memory is gone a moment before the process."""
        ends_at = time.monotonic() + _ENDING_S
        while not self._vmm.is_over and time.monotonic() < ends_at:
            time.sleep(_PAUSE_S)
        return self._vmm.is_over

    def _carry_out(self, received: Received) -> GuestAnswer:
        request = received.request
        if request.wanted == "reclaim":
            self._memory.reclaim(request.local_bytes)
            here = self._memory.stats().resident_bytes
            return GuestAnswer(text=f"{format_size(here)} of the guest {self._name!r} is now local")
        if request.wanted == "send":
            return self._hand_over.send(request.node, lambda: received.is_given_up)
        raise BadArgument(f"a guest cannot {request.wanted!r}")
