"""Finds other branches of the log in the layers while the coordinator runs.

A start compares the journal with every layer that answers (`weft.coordinator.recovery.catch_up`). A layer that was away
then may hold a later part of the log, or another coordinator may write it with the same secret. So each layer is
compared again as soon as it works, and regularly after that. What is found is reported, and nothing is changed: only a
person can say which branch counts.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from weft.ledger.availability.layer import Cursor, Layer
from weft.ledger.availability.log_comparison import Branch, LogComparison, read_cursor, write_cursors
from weft.ledger.availability.notes import Notes
from weft.ledger.availability.state import AvailabilityState
from weft.ledger.journal import Journal
from weft.model.availability import Role
from weft.model.errors import JournalFailed, LayerFailed
from weft.model.ids import ClusterId
from weft.model.signing_keys import SigningKey
from weft.runtime.telemetry import Log

BRANCH_CHECK_MS: Final = 600_000
"""How often a running coordinator looks for other branches of its log in a layer. Each time reads the new blobs."""


class BranchWatch:
    """The branches that layers hold beside the journal's; `found` lists them."""

    def __init__(
        self,
        layers: Mapping[Role, Layer],
        journal: Journal,
        key: SigningKey,
        notes: Notes,
        state: AvailabilityState,
        log: Log,
    ) -> None:
        self._layers, self._journal, self._key = layers, journal, key
        self._notes, self._state, self._log = notes, state, log
        self._cursors: dict[Role, Cursor] = {}
        self.found: Sequence[Branch] = ()

    async def run(self, cluster_id: ClusterId) -> None:
        """Compare each layer when it is healthy, until cancelled."""
        publisher = None
        loop = asyncio.get_running_loop()
        due_s = dict.fromkeys(self._layers, loop.time())
        while True:
            if publisher != self._key.public:
                publisher = self._key.public
                comparison = LogComparison(self._journal, publisher, cluster_id)
            for role in [role for role, at_s in due_s.items() if at_s <= loop.time() and self._is_healthy(role)]:
                due_s[role] = loop.time() + BRANCH_CHECK_MS / 1_000
                try:
                    await self._compare(comparison, role)
                except (LayerFailed, JournalFailed) as error:
                    self._log.warning("a layer could not be compared", role=role.value, reason=error.message)
            left_s = max(min(due_s.values()) - loop.time(), 0)
            if left_s == 0:
                # A layer that is due does not work; its next check changes the state.
                await self._state.until(lambda now, seen=self._state.now: now.layers is not seen.layers)  # type: ignore[misc]
            else:
                await asyncio.sleep(left_s)

    async def _compare(self, comparison: LogComparison, role: Role) -> None:
        layer = self._layers[role]
        after = self._cursors.get(role)
        if after is None:
            after = await read_cursor(self._notes, comparison, layer)
        self._cursors[role] = await comparison.read(layer, after)
        found = await comparison.branches()
        for branch in found:
            if branch.branch_id not in {known.branch_id for known in self.found}:
                self._log.error(
                    "a layer holds another branch of this log; to choose one, stop this process: weft ledger branches",
                    branch=str(branch),
                )
        self.found = found
        if not found:
            await write_cursors(self._notes, self._journal, [(layer, self._cursors[role])])

    def _is_healthy(self, role: Role) -> bool:
        return self._state.now.is_healthy(role)
