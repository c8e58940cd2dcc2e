"""Has a committee vote on a statement and sign it.

Each attempt asks every member for its vote, which comes with a commitment, until enough have approved. Those then sign.
What if a signer falls silent, or sends a bad share? It is left out, and a new attempt begins with other members and new
commitments. What if too few are left? Members that were only silent are asked again until the deadline; one that sent a
bad share is left out for a minute.

With its share, each signer sends a commitment for the next statement. If that follows soon, the same members vote and
sign in one step. After a pause all members are asked again, so that a faulty one is found before it is needed.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from weft.coordinator.committee.faulty_members import FaultyMembers
from weft.coordinator.committee.member import CommitteeMember
from weft.coordinator.committee.messages import (
    ID_BYTES,
    Post,
    Propose,
    Reply,
    Request,
    Sign,
    Signed,
    VoteAndSign,
    Voted,
    read_reply,
)
from weft.coordinator.committee.peers import CommitteePeers, PeerReply
from weft.ledger.core.committee_vote import (
    ReceiptConsensus,
    Vote,
    VoteState,
    add_vote,
    begin_consensus,
    complete,
    expire,
    fail_signing,
)
from weft.model.errors import BadShare, CommitteeFailed, VoteRefused, WeftError
from weft.model.receipt import Claim, Committee, Statement
from weft.runtime.interfaces import Clock, Random
from weft.runtime.telemetry import Log

ROUND_MS_MAX: Final = 5_000
"""The time for a vote and its signature, the same as the storage API gives a proposal."""
SHARE_MS_MAX: Final = 1_000
"""A member that has just voted signs at once. One that does not is left out."""
AT_ONCE_MS_MAX: Final = 200
"""How long members may take that vote and sign in one step. They usually take a few milliseconds."""
PREPARED_MS_MAX: Final = 1_000
"""After this time, a commitment that was given in advance is not used."""
_PREPARED_MAX: Final = 4
"""Committees with commitments for the next statement: the current one, and the one before it."""
_PAUSE_S: Final = 0.05


class Outcome(NamedTuple):
    """A signature, its signers, and the vote that led to it."""

    signers: tuple[int, ...]
    signature: bytes
    consensus: ReceiptConsensus


class Prepared(NamedTuple):
    """A commitment that a member gave in advance, when it did, and the id of the attempt that may use it."""

    attempt: bytes
    commitment: bytes
    at_ms: int


class Proposer:
    """Proposes statements to committees. This coordinator need not be a member itself."""

    def __init__(
        self,
        member: CommitteeMember,
        peers: CommitteePeers,
        post: Post,
        clock: Clock,
        random: Random,
        log: Log,
    ) -> None:
        self._member = member
        self._peers = peers
        self._post = post
        self._clock = clock
        self._random = random
        self._log = log
        self._prepared: dict[bytes, dict[int, Prepared]] = {}
        """The commitments for the next statement, by committee and member."""
        self.faulty = FaultyMembers(clock, log)

    async def sign(self, committee: Committee, statement: Statement, claims: Sequence[Claim]) -> Outcome:
        """Have the committee sign. Raises `CommitteeFailed` with the state that the vote ended in."""
        count = len(committee.members)
        consensus = begin_consensus(count, committee.threshold, self._clock.monotonic_ms(), ROUND_MS_MAX)
        silent: set[int] = set()
        troubles: dict[int, str] = {}
        consensus, outcome = await self._sign_at_once(committee, consensus, statement, claims)
        if outcome is not None:
            return outcome
        while True:
            consensus = expire(consensus, self._clock.monotonic_ms())
            if consensus.is_over:
                raise self._failure(committee, consensus, troubles)
            honest = [number for number in range(1, count + 1) if not self.faulty.has(committee, number)]
            if len(honest) < committee.threshold:
                raise self._failure(committee, fail_signing(consensus, self._clock.monotonic_ms()), troubles)
            asked = [number for number in honest if number not in silent]
            if len(asked) < committee.threshold:
                asked, silent = honest, set()
            attempt = self._random.draw(ID_BYTES)
            proposal = Propose(statement=statement, claims=tuple(claims), attempt=attempt)
            consensus, commitments = await self._collect_votes(committee, consensus, asked, proposal, troubles)
            if len(commitments) < committee.threshold:
                continue
            shares = await self._collect_shares(committee, commitments, attempt)
            silent |= commitments.keys() - shares.keys()
            if len(shares) < len(commitments):
                continue
            signature = self._combine(committee, statement, commitments, shares)
            if signature is not None:
                consensus = complete(consensus, self._clock.monotonic_ms())
                return Outcome(tuple(sorted(commitments)), signature, consensus)

    async def _sign_at_once(
        self, committee: Committee, consensus: ReceiptConsensus, statement: Statement, claims: Sequence[Claim]
    ) -> tuple[ReceiptConsensus, Outcome | None]:
        """Have the signers of the last statement vote and sign in one step, with the commitments that they gave then.

        Returns None if one of them does not. The others have voted, and the usual way follows.
        """
        known, since_ms = self._prepared.pop(committee.digest, {}), self._clock.monotonic_ms() - PREPARED_MS_MAX
        usable = [
            n for n, each in sorted(known.items()) if each.at_ms >= since_ms and not self.faulty.has(committee, n)
        ]
        chosen = usable[: committee.threshold]
        if len(chosen) < committee.threshold:
            return consensus, None
        commitments = {number: known[number].commitment for number in chosen}
        requests: dict[int, Request] = {
            number: VoteAndSign(
                statement=statement, claims=tuple(claims), attempt=known[number].attempt, commitments=commitments
            )
            for number in chosen
        }
        shares: dict[int, bytes] = {}

        def take(number: int, reply: Reply | WeftError) -> bool:
            nonlocal consensus
            if isinstance(reply, Signed):
                self._keep_commitment(committee, number, reply)
                shares[number] = reply.share
                consensus = add_vote(consensus, Vote(member=number), self._clock.monotonic_ms())
            return consensus.is_over

        await self._ask_all(committee, requests, AT_ONCE_MS_MAX, take)
        if len(shares) < committee.threshold or consensus.is_over:
            return consensus, None
        signature = self._combine(committee, statement, commitments, shares)
        if signature is None:
            return consensus, None
        consensus = complete(consensus, self._clock.monotonic_ms())
        return consensus, Outcome(tuple(chosen), signature, consensus)

    def _keep_commitment(self, committee: Committee, number: int, reply: Signed) -> None:
        """Keep a member's commitment for the next statement, if others can sign with it."""
        if self._is_valid(committee, number, reply.next_commitment):
            if len(self._prepared) >= _PREPARED_MAX:
                self._prepared.clear()
            prepared = self._prepared.setdefault(committee.digest, {})
            prepared[number] = Prepared(reply.next_attempt, reply.next_commitment, self._clock.monotonic_ms())

    async def _collect_votes(
        self,
        committee: Committee,
        consensus: ReceiptConsensus,
        asked: Sequence[int],
        proposal: Propose,
        troubles: dict[int, str],
    ) -> tuple[ReceiptConsensus, dict[int, bytes]]:
        """Ask for votes until there are enough commitments, or the vote is over."""
        commitments: dict[int, bytes] = {}

        def count(number: int, reply: Reply | WeftError) -> bool:
            nonlocal consensus
            if isinstance(reply, Voted) and reply.attempt == proposal.attempt:
                if not reply.reason and not self._is_valid(committee, number, reply.commitment):
                    return False
                vote = Vote(member=number, reason=reply.reason)
            elif isinstance(reply, VoteRefused):
                vote = Vote(member=number, reason=reply.message)
            else:
                # No authentic answer of this member, so it does not count as a vote.
                troubles[number] = reply.message if isinstance(reply, WeftError) else "unexpected response"
                return False
            if not vote.approves:
                self._log.warning("a member rejected a receipt", member=number, reason=vote.reason)
            is_new = all(number != earlier.member for earlier in consensus.votes)
            if is_new and consensus.stage in (VoteState.PROPOSED, VoteState.VOTING):
                consensus = add_vote(consensus, vote, self._clock.monotonic_ms())
            if isinstance(reply, Voted) and vote.approves:
                commitments[number] = reply.commitment
            return consensus.is_over or len(commitments) == committee.threshold

        left_ms = consensus.ends_at_ms - self._clock.monotonic_ms()
        if not await self._ask_all(committee, dict.fromkeys(asked, proposal), left_ms, count):
            # All have answered, and too few of them approve in this attempt.
            await asyncio.sleep(_PAUSE_S)
        return consensus, commitments

    async def _collect_shares(
        self, committee: Committee, commitments: Mapping[int, bytes], attempt: bytes
    ) -> dict[int, bytes]:
        request = Sign(attempt=attempt, commitments=dict(commitments))
        shares: dict[int, bytes] = {}

        def take(number: int, reply: Reply | WeftError) -> bool:
            if isinstance(reply, Signed):
                self._keep_commitment(committee, number, reply)
                shares[number] = reply.share
            else:
                why = reply.message if isinstance(reply, WeftError) else "unexpected response"
                self._log.warning("a member did not sign, and is excluded", member=number, reason=why)
            return False

        await self._ask_all(committee, dict.fromkeys(commitments, request), SHARE_MS_MAX, take)
        return shares

    def _is_valid(self, committee: Committee, number: int, commitment: bytes) -> bool:
        """Whether the others can sign with this commitment. They would all refuse an invalid one."""
        from weft.coordinator.committee.threshold import check_commitment

        try:
            check_commitment(commitment)
        except BadShare as error:
            self.faulty.note(committee, number, error.message)
            return False
        return True

    def _combine(
        self,
        committee: Committee,
        statement: Statement,
        commitments: dict[int, bytes],
        shares: dict[int, bytes],
    ) -> bytes | None:
        """The signature, or None if a share is bad. Its author is remembered and left out from now on."""
        from weft.coordinator.committee.threshold import combine_shares

        try:
            return combine_shares(committee.public_shares, commitments, shares, statement.message(sorted(commitments)))
        except BadShare as error:
            culprits = [int(number) for number in error.facts["culprits"].split(",") if number]
            if not culprits:
                raise CommitteeFailed(f"the shares do not combine: {error.message}", state="failed") from error
            for number in culprits:
                self.faulty.note(committee, number, error.message)
            return None

    async def _ask_all(
        self,
        committee: Committee,
        requests: Mapping[int, Request],
        within_ms: int,
        take: Callable[[int, Reply | WeftError], bool],
    ) -> bool:
        """Ask members at the same time, and hand over each reply or error as it comes.

        Ends when `take` returns True, and cancels the other requests. Returns whether it did.
        """
        tasks = {
            asyncio.ensure_future(self.ask(committee, number, request, within_ms)): number
            for number, request in requests.items()
        }
        waiting = set(tasks)
        try:
            while waiting:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                for task in sorted(done, key=tasks.__getitem__):
                    error = task.exception()
                    if error is not None and not isinstance(error, WeftError):
                        raise error
                    if take(tasks[task], error or task.result().reply):
                        return True
        finally:
            for task in waiting:
                task.cancel()
        return False

    async def ask(self, committee: Committee, number: int, request: Request, within_ms: int) -> PeerReply:
        """Ask one member, which may be this coordinator."""
        member = committee.members[number - 1]
        if member.public_key != self._post.key.public:
            return await self._peers.ask(member.address, member.public_key, request, within_ms)
        return await self.ask_self(request)

    async def ask_self(self, request: Request) -> PeerReply:
        """Have this coordinator's own member answer, through the same checks as a peer's."""
        key = self._post.key.public
        now_ms = self._clock.now_ms()
        envelope = self._post.close(request, key, self._random.draw(ID_BYTES), now_ms, is_reply=False)
        answer = await self._member.answer(envelope)
        return PeerReply(read_reply(self._post.open(answer, is_reply=True)), key, answer)

    def _failure(
        self, committee: Committee, consensus: ReceiptConsensus, troubles: Mapping[int, str]
    ) -> CommitteeFailed:
        reasons = [f"member {vote.member} rejects: {vote.reason}" for vote in consensus.rejections]
        voted = {vote.member for vote in consensus.votes}
        reasons += [f"member {number}: {what}" for number, what in sorted(troubles.items()) if number not in voted]
        reasons += [
            f"member {number} sent a bad share"
            for number in range(1, len(committee.members) + 1)
            if self.faulty.has(committee, number)
        ]
        return CommitteeFailed(
            f"the committee did not sign: {consensus.stage}, {len(consensus.approvals)} of {committee.threshold} "
            f"approvals{'; ' if reasons else ''}{'; '.join(reasons)}",
            state=consensus.stage.value,
            reasons=reasons,
            moves=[f"{move.source} to {move.target}: {move.trigger}" for move in consensus.moves],
        )
