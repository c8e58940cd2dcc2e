"""The addresses of the coordinators that share a journal.

They are observations, like heartbeats: followers announce themselves to the writer, and keep its reply, so that the
next writer begins with the same list.
"""

from collections.abc import Collection, Iterable
from typing import Final

from weft.api.coordinators import CoordinatorRole, CoordinatorsReply
from weft.api.server import Call
from weft.config import is_base_url
from weft.coordinator.writer.writer import Writer
from weft.model.constants import COORDINATORS_MAX
from weft.model.errors import InvalidField
from weft.runtime.interfaces import Clock

_FORGOTTEN_MS: Final = 3_600_000
"""A coordinator that is down for longer is no longer listed. It is listed again as soon as it runs."""


class CoordinatorHandlers:
    """What one coordinator knows of the others. `address` is its own."""

    def __init__(self, writer: Writer, clock: Clock, address: str) -> None:
        self.address = address
        self._writer = writer
        self._clock = clock
        self._heard_at_ms: dict[str, int] = {}
        self._only: Collection[str] | None = None

    @property
    def role(self) -> CoordinatorRole:
        """This coordinator's role now."""
        if not self._writer.is_leader:
            return CoordinatorRole.FOLLOWER
        return CoordinatorRole.WRITER if self._writer.holds_lease else CoordinatorRole.ISOLATED

    @property
    def cluster_id(self) -> str:
        """The id in the log; empty before its first event."""
        ledger = self._writer.state.ledger
        return "" if ledger is None else ledger.cluster_id.hex()

    @property
    def writer_address(self) -> str:
        """The address of the last writer in the log; empty if it has named none."""
        ledger = self._writer.state.ledger
        return "" if ledger is None else ledger.address

    def addresses(self) -> list[str]:
        """The addresses of all coordinators, beginning with the writer's."""
        oldest_ms = self._clock.monotonic_ms() - _FORGOTTEN_MS
        others = sorted(address for address, at_ms in self._heard_at_ms.items() if at_ms > oldest_ms)
        return list(filter(is_base_url, dict.fromkeys([self.writer_address, self.address, *others])))[:COORDINATORS_MAX]

    def heard_since(self, since_ms: int) -> set[str]:
        """The followers that have announced themselves since then."""
        return {address for address, at_ms in self._heard_at_ms.items() if at_ms > since_ms}

    def adopt(self, addresses: Iterable[str]) -> None:
        """Replace the list by the writer's."""
        self._heard_at_ms = dict.fromkeys(addresses, self._clock.monotonic_ms())

    def restrict(self, only: Collection[str] | None) -> None:
        """Forget all other followers, and ignore their announcements. None admits all again."""
        self._only = only
        self._heard_at_ms = {
            address: at for address, at in self._heard_at_ms.items() if only is None or address in only
        }

    async def announce_coordinator(self, call: Call) -> CoordinatorsReply:
        """POST /coordinators."""
        if not is_base_url(address := call.body.address):
            raise InvalidField("address must be an http:// or https:// URL without a login or a query", field="address")
        if self._only is None or address in self._only:
            self._heard_at_ms[address] = self._clock.monotonic_ms()
        if len(self._heard_at_ms) >= COORDINATORS_MAX:
            del self._heard_at_ms[min(self._heard_at_ms, key=self._heard_at_ms.__getitem__)]
        return CoordinatorsReply(coordinators=self.addresses())
