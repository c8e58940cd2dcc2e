"""Leases: how long an attachment is its holder's alone without a renewal.

A renewal is not in the log, so it costs no event. A restarted coordinator does not know the renewals and gives every
open attachment a fresh lease. After its lease, an attachment is closed as soon as others want what it holds, by an
event that fences the holder off: see `lapsed_attachments`.
"""

from collections.abc import Iterable
from itertools import takewhile
from typing import Final

from weft.ledger.core.state import Draft
from weft.model.events import AttachmentClosed, AttachmentOpened, ClusterDestroyed, Event
from weft.model.ids import AttachmentId
from weft.runtime.interfaces import Clock

LEASE_MS: Final = 3_600_000
"""How long an attachment is its holder's alone without a renewal. Programs renew theirs every ten minutes
(`client/regions/lease_renewal.py`), so five renewals may be lost."""


class Leases:
    """The end of each open attachment's lease."""

    def __init__(self, clock: Clock, lease_ms: int) -> None:
        self._clock = clock
        self._lease_ms = lease_ms
        self._ends_ms: dict[AttachmentId, int] = {}

    def renew(self, attachment_id: AttachmentId) -> int:
        """Restart a lease; returns its end in wall-clock time."""
        # Removed first, so that the table stays sorted by end and `lapsed` stops at the first running lease.
        self._ends_ms.pop(attachment_id, None)
        self._ends_ms[attachment_id] = self._clock.monotonic_ms() + self._lease_ms
        return self._clock.now_ms() + self._lease_ms

    def renew_all(self, attachment_ids: Iterable[AttachmentId]) -> None:
        """Restart every lease."""
        for attachment_id in attachment_ids:
            self.renew(attachment_id)

    def discount(self, duration_ms: int) -> None:
        """Extend all leases by the time for which this process was stopped and could not receive renewals."""
        self._ends_ms = {attachment_id: end_ms + duration_ms for attachment_id, end_ms in self._ends_ms.items()}

    def lapsed(self, since_ms: int = 0) -> list[AttachmentId]:
        """The attachments whose lease has ended, at least `since_ms` ago."""
        now_ms = self._clock.monotonic_ms() - since_ms
        return [attachment_id for attachment_id, _ in takewhile(lambda one: one[1] <= now_ms, self._ends_ms.items())]

    def on_merged(self, _: Draft, events: list[Event]) -> None:
        """Keep one lease for each open attachment."""
        for event in events:
            if isinstance(event, AttachmentOpened):
                self.renew(event.attachment_id)
            elif isinstance(event, AttachmentClosed):
                self._ends_ms.pop(event.attachment_id, None)
            elif isinstance(event, ClusterDestroyed):
                self._ends_ms.clear()
