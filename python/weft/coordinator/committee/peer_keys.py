"""The public keys of the configured coordinators. Each coordinator is asked for its key at its URL.

A member joins only committees that consist of coordinators it is configured with. Otherwise one member could form a
committee with many keys of its own, and the others would help it to sign alone.
"""

import asyncio
from collections.abc import Collection, Sequence

from weft.coordinator.committee.messages import Describe
from weft.coordinator.committee.peers import TRY_MS_MAX, CommitteePeers
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import CommitteeFailed, VoteRefused, WeftError
from weft.model.receipt import Committee, Member


class PeerKeys:
    """Finds out which coordinators answer at the configured URLs."""

    def __init__(self, peers: CommitteePeers, addresses: Sequence[str], own: Member) -> None:
        self._peers = peers
        self._addresses = tuple(addresses)
        self._own = own
        self._known: dict[str, bytes] = {}

    async def find_members(self) -> tuple[Member, ...]:
        """This coordinator and all others, in the order of their keys. Raises `CommitteeFailed` if one is missing.

        A URL that leads back to this coordinator does not count.
        """
        failures = await self._ask_all()
        if failures:
            raise CommitteeFailed(f"not all coordinators responded: {'; '.join(failures)}", state="failed")
        members = {self._own.public_key: self._own}
        for address, key in self._known.items():
            members.setdefault(key, Member(public_key=key, address=address))
        return tuple(members[key] for key in sorted(members))

    async def check(self, keys: Collection[bytes]) -> None:
        """Raise `VoteRefused` unless these are keys of configured coordinators."""
        failures: list[str] = []
        if self._unknown(keys):
            failures = await self._ask_all()
        if unknown := self._unknown(keys):
            names = ", ".join(sorted(key.hex() for key in unknown))
            raise VoteRefused(
                "no coordinator in this one's WEFT_PEERS has the key "
                f"{names}{('; these did not respond: ' if failures else '')}{'; '.join(failures)}",
                check="members",
            )

    async def may_stand_in(self, committee: Committee, founder: bytes, sender: bytes) -> bool:
        """Whether a coordinator may propose for a log whose own one, the committee's founder, has lost its key.

        It must run where the founder ran, or be a member while the founder is silent. As long as the founder answers,
        no other coordinator can have receipts signed for its log.
        """
        home = next((member.address for member in committee.members if member.public_key == founder), None)
        if founder == self._own.public_key or home is None:
            return False
        try:
            now = (await self._peers.ask(home, b"", Describe(), TRY_MS_MAX)).sender
        except WeftError:
            return any(member.public_key == sender for member in committee.members)
        return now == sender

    def _unknown(self, keys: Collection[bytes]) -> set[bytes]:
        return set(keys) - {self._own.public_key} - set(self._known.values())

    async def _ask_all(self) -> list[str]:
        """Ask every URL for its key; returns what went wrong."""
        asked = (self._peers.ask(address, b"", Describe(), REQUEST_MS_MAX // 2) for address in self._addresses)
        failures: list[str] = []
        for address, answered in zip(
            self._addresses, await asyncio.gather(*asked, return_exceptions=True), strict=True
        ):
            if isinstance(answered, WeftError):
                failures.append(answered.message)
            elif isinstance(answered, BaseException):
                raise answered
            else:
                self._known[address] = answered.sender
        return failures
