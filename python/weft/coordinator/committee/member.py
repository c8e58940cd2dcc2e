"""A coordinator as a member of committees: it answers the requests of proposers and founders.

A member votes for a statement only if its own checks pass, and records the vote on disk. It commits to fresh nonces
with the vote, or in advance with its last signature, and signs one statement with them. Nonces exist only in memory:
after a crash they are gone, and the proposer tries again with new ones.

A statement covers claims, which come from a log and are numbered. A coordinator that follows the log compares the
claims with it. One that does not follow the log cannot do that. It accepts proposals only from the committee's founder,
or from the coordinator that has replaced a lost founder, and its vote only says that it has voted for no other claim
with the same number.
"""

import asyncio
import struct
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from weft.config.committee import safe_threshold
from weft.coordinator.committee.ballots import Ballots
from weft.coordinator.committee.key_generation import KeySessions, StoredShare, load_share
from weft.coordinator.committee.messages import (
    ID_BYTES,
    MESSAGE_AGE_MS_MAX,
    BeginKey,
    Described,
    ExchangeKey,
    FinishKey,
    KeyBegun,
    PeerEnvelope,
    Post,
    Propose,
    Reply,
    Request,
    RequestRefused,
    Sign,
    Signed,
    VoteAndSign,
    Voted,
    read_request,
)
from weft.coordinator.committee.peer_keys import PeerKeys
from weft.coordinator.committee.vault import Vault
from weft.ledger.core.receipt import COMMITTEES_KEPT_MAX, RECEIPTS_RUN_MAX
from weft.ledger.receipts.verification import tree_of
from weft.model.errors import BadMessage, VoteRefused, WeftError
from weft.model.receipt import Claim, Statement
from weft.runtime.interfaces import Clock, Random
from weft.runtime.waiting import shielded

if TYPE_CHECKING:
    from weft.coordinator.committee.threshold import KeyShare, Nonces

_REPLIES_MAX: Final = 4_096
"""Answers kept for repeated requests. A busy committee sends a hundred a second, and repeats come within seconds."""
_ATTEMPTS_MAX: Final = 1_024
"""Commitments that wait to sign. A proposer has one at a time."""

_STAND_IN_MS: Final = 60_000

Judge = Callable[[Statement, Sequence[Claim]], Awaitable[str | None]]
"""Compares claims with this coordinator's own log. Returns what is wrong, "" if nothing is, or None for another log."""


class LoadedShare(NamedTuple):
    """A share of a committee's key, decoded."""

    stored: StoredShare
    key: "KeyShare"


class Commitment(NamedTuple):
    """The nonces to sign with, and the approved statement; None if the commitment was made in advance."""

    statement: Statement | None
    loaded: LoadedShare
    nonces: "Nonces"


class CommitteeMember:
    """Answers the messages of other coordinators, and of this one."""

    def __init__(
        self,
        post: Post,
        vault: Vault,
        clock: Clock,
        random: Random,
        judge: Judge,
        peer_keys: PeerKeys,
        *,
        address: str,
        threshold_min: int,
    ) -> None:
        """`threshold_min` is the smallest threshold that this coordinator accepts, and 0 for the safe one."""
        self._post = post
        self._vault = vault
        self._clock = clock
        self._judge = judge
        self._peer_keys = peer_keys
        self._address = address
        self._threshold_min = threshold_min
        self._ballots = Ballots(vault)
        self._random = random
        self._keys = KeySessions(post, vault, self._ballots, random)
        self._replies: OrderedDict[tuple[bytes, bytes], asyncio.Future[bytes]] = OrderedDict()
        self._shares: dict[bytes, LoadedShare] = {}
        self._stand_ins: dict[tuple[bytes, bytes], int] = {}
        """When a coordinator was last found to propose for a founder that has lost its key, by both keys."""
        self.attempts: OrderedDict[tuple[bytes, bytes], Commitment] = OrderedDict()
        """The commitments that have not signed yet, by proposer and attempt."""

    async def answer(self, data: bytes) -> bytes:
        """Answer a request; a repeated one gets the same answer. Raises `BadMessage` if it is not authentic."""
        envelope = self._post.open(data, is_reply=False)
        age_ms = abs(self._clock.now_ms() - envelope.at_ms)
        if age_ms > MESSAGE_AGE_MS_MAX:
            raise BadMessage(
                f"the message is {age_ms / 1_000:.0f} s old or the clocks differ; compare the time on both machines",
                check="age",
            )
        key = (envelope.sender, envelope.id)
        if (earlier := self._replies.get(key)) is not None:
            return await shielded(earlier)
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._replies[key] = future
        if len(self._replies) > _REPLIES_MAX:
            self._replies.popitem(last=False)
        try:
            reply = await self._reply_to(envelope)
        except BaseException:
            # The caller left, or there is a bug. A repeated request must not wait for this one.
            self._replies.pop(key, None)
            future.cancel()
            raise
        sealed = self._post.close(reply, envelope.sender, envelope.id, self._clock.now_ms(), is_reply=True)
        future.set_result(sealed)
        return sealed

    def load_share(self, committee_digest: bytes) -> LoadedShare:
        """This coordinator's share of a committee's key. Raises `CommitteeNotFound`."""
        if (loaded := self._shares.get(committee_digest)) is None:
            stored = load_share(self._vault, committee_digest)
            if len(self._shares) >= COMMITTEES_KEPT_MAX:
                self._shares.clear()
            from weft.coordinator.committee.threshold import KeyShare

            loaded = self._shares[committee_digest] = LoadedShare(stored, KeyShare.decode(stored.share))
        return loaded

    async def _reply_to(self, envelope: PeerEnvelope) -> Reply:
        try:
            return await self._handle(envelope.sender, read_request(envelope))
        except WeftError as error:
            return RequestRefused(check=str(error.facts.get("check", error.code)), reason=error.message)
        except (ValueError, struct.error) as error:
            # Numbers that do not fit into 64 bits, and keys that are none.
            return RequestRefused(check="fields", reason=f"a field of the request is malformed: {error}")

    async def _handle(self, sender: bytes, request: Request) -> Reply:
        match request:
            case BeginKey():
                return await self._join(sender, request)
            case ExchangeKey():
                return self._keys.exchange(sender, request)
            case FinishKey():
                return await asyncio.to_thread(self._keys.finish, sender, request)
            case Propose():
                return await self._vote(sender, request)
            case Sign():
                return self.sign(sender, request)
            case VoteAndSign():
                return await self._vote_and_sign(sender, request)
            case _:
                return Described(address=self._address)

    async def _join(self, sender: bytes, request: BeginKey) -> KeyBegun:
        """Take part in making a key, if the committee is one that this coordinator is configured for."""
        threshold_min = self._threshold_min or safe_threshold(len(request.members))
        if request.threshold < threshold_min:
            raise VoteRefused(
                f"a threshold of {request.threshold} is less than {threshold_min}, this coordinator's minimum; set "
                "WEFT_RECEIPT_THRESHOLD to the same value on all",
                check="threshold",
            )
        await self._peer_keys.check([member.public_key for member in request.members])
        return self._keys.begin(sender, request)

    def _check_successor(self, sender: bytes, statement: Statement) -> None:
        """Raise `VoteRefused` unless this coordinator is in the next committee too, and the sender has formed it.

        It then knows all members of it. A coordinator that leaves the committee is not asked.
        """
        successor = self.load_share(statement.root).stored
        committee = successor.committee
        is_next = (committee.log_id, committee.epoch) == (statement.log_id, statement.epoch + 1)
        if not is_next or successor.founder != sender or successor.replaces:
            raise VoteRefused("this is not the next committee of this log", check="successor")

    async def _vote(self, sender: bytes, request: Propose) -> Voted:
        """Vote, and commit to nonces for signing."""
        reason, loaded = await self._decide(sender, request.statement, request.claims)
        if reason:
            return Voted(attempt=request.attempt, reason=reason)
        return Voted(
            attempt=request.attempt, commitment=self._commit(sender, request.attempt, loaded, request.statement)
        )

    async def _vote_and_sign(self, sender: bytes, request: VoteAndSign) -> Voted | Signed:
        """Vote, and sign with the nonces of an earlier commitment."""
        reason, _ = await self._decide(sender, request.statement, request.claims)
        if reason:
            return Voted(attempt=request.attempt, reason=reason)
        key = (sender, request.attempt)
        found = self.attempts.get(key)
        if found is not None and found.statement is None:
            self.attempts[key] = found._replace(statement=request.statement)
        return self.sign(sender, Sign(attempt=request.attempt, commitments=request.commitments))

    async def _decide(self, sender: bytes, statement: Statement, claims: Sequence[Claim]) -> tuple[str, LoadedShare]:
        """Check a statement, and record the vote for it. Returns why this member rejects it, or ""."""
        loaded = self.load_share(statement.committee_digest)
        share = loaded.stored
        _check_proposal(share, statement, claims)
        if statement.is_handover:
            self._check_successor(sender, statement)
        elif abs(self._clock.now_ms() - statement.at_ms) > MESSAGE_AGE_MS_MAX:
            raise VoteRefused("the time of the signature is not the current time", check="time")
        reason = await self._judge(statement, claims)
        if reason is None and sender != share.founder and not await self._may_stand_in(sender, share):
            reason = "only the committee's founder may propose receipts for a log that this coordinator does not have"
        if reason:
            return reason, loaded
        try:
            await asyncio.to_thread(
                self._ballots.record, statement, claims, is_own_log=reason is not None, replaces=share.replaces
            )
        except VoteRefused as error:
            return error.message, loaded
        return "", loaded

    async def _may_stand_in(self, sender: bytes, share: StoredShare) -> bool:
        """Whether the sender proposes in place of the founder. A positive answer holds for a minute."""
        key, now_ms = (share.founder, sender), self._clock.monotonic_ms()
        if now_ms - self._stand_ins.get(key, -_STAND_IN_MS) < _STAND_IN_MS:
            return True
        self._stand_ins.pop(key, None)
        if await self._peer_keys.may_stand_in(share.committee, share.founder, sender):
            if len(self._stand_ins) >= COMMITTEES_KEPT_MAX:
                self._stand_ins.clear()
            self._stand_ins[key] = now_ms
            return True
        return False

    def _commit(self, sender: bytes, attempt: bytes, loaded: LoadedShare, statement: Statement | None) -> bytes:
        nonces, commitment = loaded.key.commit()
        self.attempts[sender, attempt] = Commitment(statement, loaded, nonces)
        if len(self.attempts) > _ATTEMPTS_MAX:
            self.attempts.popitem(last=False)
        return commitment

    def sign(self, sender: bytes, request: Sign) -> Signed:
        """This member's share of a signature. Each commitment signs once. Raises `VoteRefused`."""
        found = self.attempts.pop((sender, request.attempt), None)
        if found is None or found.statement is None:
            raise VoteRefused(
                "this coordinator has no unused nonces for this attempt: it signed already, or was restarted",
                check="nonces",
            )
        stored, key = found.loaded
        signers = sorted(request.commitments)
        if not set(signers) <= set(range(1, len(stored.committee.members) + 1)):
            raise VoteRefused(f"the signers {signers} are not all in the committee", check="signers")
        if found.statement.committee_digest != stored.committee.digest:
            raise VoteRefused("the commitment was made for another committee", check="committee")
        share = key.sign(found.nonces, request.commitments, found.statement.message(signers))
        attempt = self._random.draw(ID_BYTES)
        commitment = self._commit(sender, attempt, found.loaded, None)
        return Signed(attempt=request.attempt, share=share, next_attempt=attempt, next_commitment=commitment)


def _check_proposal(share: StoredShare, statement: Statement, claims: Sequence[Claim]) -> None:
    """Check what can be checked without any log. Raises `VoteRefused`."""
    committee = share.committee
    if (statement.log_id, statement.epoch) != (committee.log_id, committee.epoch):
        raise VoteRefused(f"the committee is of epoch {committee.epoch}, not {statement.epoch}", check="epoch")
    if statement.count != len(claims) or statement.count > RECEIPTS_RUN_MAX or statement.first < 0:
        raise VoteRefused(f"received {len(claims)} claims for {statement.count} receipts", check="claims")
    if statement.is_handover:
        return
    if any(claim.number != statement.first + index for index, claim in enumerate(claims)):
        raise VoteRefused("the claims are not numbered in order", check="claims")
    if tree_of(claims, statement.epoch).root != statement.root:
        raise VoteRefused("the root does not match the claims", check="root")
