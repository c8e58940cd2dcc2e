"""The users and hosts whose programs use regions, so that a rotation can name those that it would lock out."""

from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Any, Final

from weft.api.server import Call, Handler
from weft.coordinator.liveness.leases import LEASE_MS
from weft.runtime.interfaces import Clock

_OPERATIONS: Final = ("open_attachment", "tell_faults", "grant_array")
_BORROWERS_MAX: Final = 4_096


class RecentBorrowers:
    """Remembers each for as long as its grant lasts. An array sends no other request in that time."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._seen_at_ms: dict[str | None, int] = {}

    def watch(self, handlers: Mapping[str, Handler]) -> dict[str, Handler]:
        """The same handlers, which note their callers."""
        return {**handlers, **{name: partial(self._note, handlers[name]) for name in _OPERATIONS}}

    def actors(self) -> list[str | None]:
        """Their names, the most recent last."""
        oldest_ms = self._clock.monotonic_ms() - LEASE_MS
        return [actor for actor, at_ms in self._seen_at_ms.items() if at_ms > oldest_ms]

    def _note(self, handler: Handler, call: Call) -> Awaitable[Any]:
        self._seen_at_ms.pop(actor := call.cause.actor, None)
        self._seen_at_ms[actor] = self._clock.monotonic_ms()
        if len(self._seen_at_ms) > _BORROWERS_MAX:
            del self._seen_at_ms[next(iter(self._seen_at_ms))]
        return handler(call)
