"""Forms committees: finds the other coordinators, has them make a key together, and hands over from the last epoch.

Making a key needs an answer from every member, since each gets a share. Signing later needs only the threshold.
"""

import asyncio
from collections.abc import Coroutine, Mapping
from typing import Any, Final

import msgspec

from weft.config.committee import safe_threshold
from weft.coordinator.committee.messages import (
    ID_BYTES,
    BeginKey,
    ExchangeKey,
    FinishKey,
    KeyBegun,
    KeyExchanged,
    KeyMade,
    Reply,
    Request,
)
from weft.coordinator.committee.peer_keys import PeerKeys
from weft.coordinator.committee.proposer import Proposer
from weft.coordinator.committee.vault import Vault
from weft.ledger.receipts.verification import check_handover, handover_statement
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import CommitteeFailed, Misconfigured, WeftError
from weft.model.ids import ClusterId
from weft.model.receipt import THRESHOLD_MIN, Committee, Member
from weft.runtime.interfaces import Random

_SUCCESSOR: Final = "successor"
KEY_MS_MAX: Final = 5_000
"""The time for one of the three steps of making a key."""


class Founder:
    """Forms the committees of this coordinator's log."""

    def __init__(self, proposer: Proposer, keys: PeerKeys, vault: Vault, random: Random, threshold: int) -> None:
        """`threshold` is 0 for the safe one."""
        self._proposer = proposer
        self._keys = keys
        self._vault = vault
        self._random = random
        self._threshold = threshold

    async def form(self, log_id: ClusterId, predecessor: Committee | None, *, replaces: bool = False) -> Committee:
        """Form a committee of all configured coordinators, which the one before hands over to.

        With `replaces`, there is no hand-over, for a committee that can no longer sign. Its key is no longer trusted
        then: publish the new one. Raises `CommitteeFailed`, `Misconfigured`, or the error of a member that refuses.
        """
        members = await self._keys.find_members()
        if len(members) < THRESHOLD_MIN:
            raise Misconfigured("a committee needs at least one other coordinator", variable="WEFT_PEERS")
        threshold = self._threshold or safe_threshold(len(members))
        if not len(members) // 2 < threshold <= len(members):
            raise Misconfigured(
                f"WEFT_RECEIPT_THRESHOLD={threshold} must be more than half of the {len(members)} coordinators, and "
                "at most all of them",
                variable="WEFT_RECEIPT_THRESHOLD",
            )
        if predecessor is None or replaces:
            epoch = 1 if predecessor is None else predecessor.epoch + 1
            return await self._make_key(log_id, epoch, threshold, members, replaces=replaces)
        committee = self._unfinished(predecessor)
        if committee is None:
            committee = await self._make_key(log_id, predecessor.epoch + 1, threshold, members)
            await asyncio.to_thread(self._vault.write, _SUCCESSOR, canonical_bytes(committee))
        signed = await self._proposer.sign(predecessor, handover_statement(predecessor, committee), ())
        committee = msgspec.structs.replace(
            committee, predecessor_signers=signed.signers, predecessor_signature=signed.signature
        )
        check_handover(predecessor, committee)
        return committee

    def _unfinished(self, predecessor: Committee) -> Committee | None:
        """The next committee, if an earlier attempt has made its key and did not finish.

        Members vote for one next committee only, so a second attempt must name the same one.
        """
        stored = self._vault.read(_SUCCESSOR)
        if stored is None:
            return None
        committee = msgspec.msgpack.decode(stored, type=Committee)
        is_next = (committee.log_id, committee.epoch) == (predecessor.log_id, predecessor.epoch + 1)
        return committee if is_next else None

    async def _make_key(
        self, log_id: ClusterId, epoch: int, threshold: int, members: tuple[Member, ...], *, replaces: bool = False
    ) -> Committee:
        session = self._random.draw(ID_BYTES)
        draft = Committee(log_id=log_id, epoch=epoch, threshold=threshold, group_key=b"", members=members)
        numbers = range(1, len(members) + 1)
        begin = BeginKey(
            session=session, log_id=log_id, epoch=epoch, threshold=threshold, members=members, replaces=replaces
        )
        first = await self._ask_all(draft, dict.fromkeys(numbers, begin), KeyBegun)
        envelopes = {number: envelope for number, (_, envelope) in first.items()}
        exchange = ExchangeKey(session=session, packages=envelopes)
        second = await self._ask_all(draft, dict.fromkeys(numbers, exchange), KeyExchanged)
        finish = {
            number: FinishKey(
                session=session,
                packages={author: reply.packages[number] for author, (reply, _) in second.items() if author != number},
            )
            for number in numbers
        }
        made = await self._ask_all(draft, finish, KeyMade)
        keys = {(reply.group_key, reply.public_shares) for reply, _ in made.values()}
        if len(keys) != 1:
            raise CommitteeFailed("the members did not generate the same key; form the committee again", state="failed")
        group_key, public_shares = keys.pop()
        return msgspec.structs.replace(draft, group_key=group_key, public_shares=public_shares)

    async def _ask_all[T: Reply](
        self, committee: Committee, requests: Mapping[int, Request], kind: type[T]
    ) -> dict[int, tuple[T, bytes]]:
        answers = await _all_or_none(
            {number: self._proposer.ask(committee, number, request, KEY_MS_MAX) for number, request in requests.items()}
        )
        found: dict[int, tuple[T, bytes]] = {}
        for number, answered in answers.items():
            if not isinstance(answered.reply, kind):
                raise CommitteeFailed(f"member {number} sent an unexpected response; expected {kind.__name__}")
            found[number] = (answered.reply, answered.envelope)
        return found


async def _all_or_none[Name, Result](asked: Mapping[Name, Coroutine[Any, Any, Result]]) -> dict[Name, Result]:
    """Await all at the same time; cancels the others and raises when one fails."""
    tasks = {name: asyncio.ensure_future(one) for name, one in asked.items()}
    try:
        return {name: await task for name, task in tasks.items()}
    except WeftError as error:
        raise CommitteeFailed(f"not all coordinators are participating: {error.message}", state="failed") from error
    finally:
        for task in tasks.values():
            task.cancel()
