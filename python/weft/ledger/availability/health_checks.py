"""Checks every layer at an interval, each by its own timer, and reports the results to the availability state.

Each check has a deadline. While the primary works, a check may take as long as an interval. The check that would
declare the primary down has a short deadline. So a primary that stops answering counts as down within threshold times
interval and a second, not an interval later. A check that hangs does not delay those of other layers.

After this process was stopped for a while, missed checks are not repeated: each layer is checked once, and its interval
starts again. An unexpected exception in a check counts as a failure and is logged.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from weft.ledger.availability.layer import Layer, LayerHealth
from weft.ledger.availability.state import AvailabilityState
from weft.model.availability import Role, Thresholds
from weft.model.errors import WeftError
from weft.runtime.telemetry import Log

PROBE_MS_MAX: Final = 800
"""For the check that decides about a failover, so that an outage is detected within a second."""

_SLACK_MS: Final = 800
"""How much time the checks of an outage may take in addition to threshold times interval. The rest of the second is for
the put.
"""


class Monitor:
    """Checks layers until it is cancelled."""

    def __init__(
        self, layers: Mapping[Role, Layer], state: AvailabilityState, thresholds: Thresholds, interval_ms: int, log: Log
    ) -> None:
        self._layers = layers
        self._state = state
        self._thresholds = thresholds
        self._interval_ms = interval_ms
        self._log = log
        self._early_checks = {role: asyncio.Event() for role in layers}

    async def check(self, role: Role, timeout_ms: int | None = None) -> None:
        """Check one layer now. Logs why it is down once, and again when the reason changes."""
        layer, trouble, health = self._layers[role], "", LayerHealth.UNAVAILABLE
        try:
            async with asyncio.timeout((timeout_ms or self.timeout_ms(role)) / 1_000):
                health = await layer.probe()
        except TimeoutError:
            trouble = "its health check timed out"
        except WeftError as error:
            trouble = error.message
        except Exception as error:
            self._log.error("a layer health check failed unexpectedly", error, role=role.value)
            trouble = "the check failed unexpectedly; see the log"
        if trouble and trouble != self._state.now.layers[role].trouble:
            self._log.warning("a layer is not accepting writes", role=role.value, layer=layer.name, reason=trouble)
        self._state.observe(role, health, trouble)

    async def check_all(self) -> None:
        """Check every layer once, with the short deadline, because the start waits for it."""
        await asyncio.gather(*(self.check(role, PROBE_MS_MAX) for role in self._layers))

    def check_soon(self, role: Role) -> None:
        """Check a layer before its next turn, after a failed request there."""
        self._early_checks[role].set()

    def timeout_ms(self, role: Role) -> int:
        """How long the next check of a layer may take."""
        failures = self._thresholds.failures
        quick_ms = min(PROBE_MS_MAX, (self._interval_ms * (failures - 1) + _SLACK_MS) // failures)
        would_tip = role is not Role.PRIMARY or self._state.now.watched.failures + 1 >= failures
        return quick_ms if would_tip else max(quick_ms, self._interval_ms)

    async def watch(self, role: Role) -> None:
        """Check a layer until cancelled."""
        loop, interval_s, check_soon = asyncio.get_running_loop(), self._interval_ms / 1_000, self._early_checks[role]
        due_s = loop.time() + interval_s
        while True:
            try:
                async with asyncio.timeout_at(due_s):
                    await check_soon.wait()
            except TimeoutError:
                due_s += interval_s
                if due_s < loop.time():
                    due_s = loop.time() + interval_s
            else:
                check_soon.clear()
            await self.check(role)
