"""The members of committees that sent a bad share or commitment, and are left out for a while."""

from typing import Final, NamedTuple

from weft.model.receipt import Committee
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log

FAULT_MS: Final = 60_000
"""How long such a member is left out. It may have been repaired since, and a new bad share costs little."""


class MemberFault(NamedTuple):
    """Why a member is left out, and since when."""

    reason: str
    at_ms: int


class FaultyMembers:
    """What members did wrong, by public key: one coordinator may be in several committees."""

    def __init__(self, clock: Clock, log: Log) -> None:
        self._clock = clock
        self._log = log
        self.faults: dict[bytes, MemberFault] = {}

    def note(self, committee: Committee, number: int, reason: str) -> None:
        """Leave out a member from now on."""
        member = committee.members[number - 1]
        self.faults[member.public_key] = MemberFault(reason, self._clock.monotonic_ms())
        self._log.error(
            "a member sent a bad share or commitment, and is excluded",
            member=number,
            address=member.address,
            reason=reason,
        )

    def has(self, committee: Committee, number: int) -> bool:
        """Whether a member is left out now."""
        fault = self.faults.get(committee.members[number - 1].public_key)
        return fault is not None and self._clock.monotonic_ms() - fault.at_ms < FAULT_MS
