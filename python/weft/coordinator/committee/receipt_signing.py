"""Has the log's receipts signed: a background task of the writer, which takes all that wait and signs them as one run.

Receipts are requested by commands like any other and signed afterwards, so a slow committee never delays the log. What
if the writer is lost during a round? The next one finds the same receipts unsigned in the log, and proposes them again.
The members know that they have voted for them.
"""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.committee.founder import Founder
from weft.coordinator.committee.member import CommitteeMember
from weft.coordinator.committee.messages import Post
from weft.coordinator.committee.pacer import Pacer
from weft.coordinator.committee.peer_keys import PeerKeys
from weft.coordinator.committee.peers import CommitteePeers
from weft.coordinator.committee.proposer import Proposer
from weft.coordinator.committee.vault import Vault
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.receipt import RECEIPTS_RUN_MAX, claims_between, current_committee
from weft.ledger.receipts.optimistic import issue_optimistic
from weft.ledger.receipts.verification import tree_of
from weft.model.commands import FormCommittee, RecordReceipts
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import WeftError
from weft.model.receipt import Claim, Committee, Member, SignedRun, Statement
from weft.model.receipt_file import OptimisticReceipt
from weft.model.signing_keys import SEED_BYTES, Domain, SigningKey
from weft.model.url_redaction import redact
from weft.runtime.interfaces import Clock, Http, Random
from weft.runtime.telemetry import Log, Metrics

_IDENTITY: Final = "identity"
_IDLE_MS: Final = 10_000
_PING_S: Final = 10.0
"""How often the others are asked whether they run, so that `weft receipt committee` shows it."""
_REMEDY: Final = (
    "Start the unresponsive coordinators; signing then resumes automatically. If too few members still have their key "
    "share, generate a new key and publish it: weft receipt committee --replace"
)
_RETRY_S: Final = 0.5
_RETRY_S_MAX: Final = 10.0
"""The longest pause before a committee that cannot sign is asked again. The pause doubles from `_RETRY_S` on."""


class CommitteePorts(NamedTuple):
    """The other coordinators' URLs, how to reach them, and where this one keeps its secrets.

    `threshold` is how many members sign, and 0 for as many as are safe.
    """

    peers: Sequence[str]
    http: Http
    vault: Vault
    threshold: int = 0


class Receipts:
    """This coordinator's part in committees, both as a member and as the one that proposes for its log."""

    def __init__(
        self,
        writer: Writer,
        changes: Changes,
        ports: CommitteePorts,
        clock: Clock,
        random: Random,
        log: Log,
        metrics: Metrics,
        *,
        cluster_keys: ClusterKeys,
        address: str,
    ) -> None:
        self._writer = writer
        self._changes = changes
        self._clock = clock
        self._log = log
        self._http, self._addresses = ports.http, tuple(map(redact, ports.peers))
        seed = _read_identity(ports.vault, random)
        self._post = Post(SigningKey(seed, Domain.PEER), cluster_keys.keyring.current)
        cluster_keys.listen(self._post.use)
        self._vouching = SigningKey(seed, Domain.OPTIMISTIC)
        own = Member(public_key=self._post.key.public, address=address)
        self.peers = CommitteePeers(self._post, ports.http, clock, random, ports.peers)
        keys = PeerKeys(self.peers, self._addresses, own)
        self.member = CommitteeMember(
            self._post, ports.vault, clock, random, self._judge, keys, address=address, threshold_min=ports.threshold
        )
        self.proposer = Proposer(self.member, self.peers, self._post, clock, random, log)
        self._founder = Founder(self.proposer, keys, ports.vault, random, ports.threshold)
        self._proposing = asyncio.Lock()
        self.trouble = ""
        """Why receipts are not signed at the moment, and what to do; empty if nothing is wrong."""
        self._signed = metrics.counter("weft_receipts_signed_total", "Receipts that a committee has signed.")
        self._failures = metrics.counter("weft_receipt_failures_total", "Rounds in which a committee did not sign.")

    @property
    def public_key(self) -> bytes:
        """The key by which other coordinators know this one."""
        return self._post.key.public

    async def watch_peers(self) -> None:
        """Ping the other coordinators until cancelled."""
        while True:
            await self.peers.ping(self._addresses)
            await asyncio.sleep(_PING_S)

    async def sign_all(self) -> None:
        """While this coordinator is the writer, form a committee if there is none, and sign what waits."""
        pause_s, pacer = _RETRY_S, Pacer(self._clock.monotonic_ms())
        while True:
            await self._changes.until(self._has_work, _IDLE_MS)
            if self._changes.is_draining:
                # The coordinator is stopping and cancels this task. Ending by itself would look like a failure.
                await asyncio.Event().wait()
            if not self._has_work():
                continue
            marks, began_ms = self._writer.state.receipt_marks, self._clock.monotonic_ms()
            # A full run is signed at once, so that the committee keeps up.
            if marks.requested - marks.signed < RECEIPTS_RUN_MAX and (pause_ms := pacer.pause_ms(began_ms)) > 0:
                await asyncio.sleep(pause_ms / 1_000)
                began_ms = self._clock.monotonic_ms()
            try:
                await self._work()
                pacer.spend(self._clock.monotonic_ms() - began_ms)
                pause_s, self.trouble = _RETRY_S, ""
            except WeftError as error:
                self._failures.add()
                self.trouble = f"{error.message}. {_REMEDY}"
                self._log.warning(
                    "receipts are not signed yet",
                    code=error.code,
                    reason=self.trouble,
                    moves=error.facts.get("moves", []),
                )
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, _RETRY_S_MAX)

    async def form_committee(self, *, replaces: bool = False) -> Committee:
        """Begin a new epoch with the configured coordinators. Raises `CommitteeFailed` or `Misconfigured`."""
        async with self._proposing:
            state = self._writer.state
            assert state.ledger is not None, "a log that was opened has a ledger"
            predecessor = state.committees.get(state.receipt_marks.epoch)
            committee = await self._founder.form(state.ledger.cluster_id, predecessor, replaces=replaces)
            await self._writer.submit(FormCommittee(committee=committee), internal_cause("committee"))
            self.trouble = ""
        self._log.info(
            "a committee was formed",
            epoch=committee.epoch,
            threshold=committee.threshold,
            members=len(committee.members),
            group_key=committee.group_key.hex(),
        )
        return committee

    def vouch(self, claim: Claim) -> OptimisticReceipt:
        """This coordinator's own word for a claim that the committee has yet to sign."""
        return issue_optimistic(claim, current_committee(self._writer.state), self._vouching, self._clock.now_ms())

    async def close(self) -> None:
        """Close the connections to the other coordinators."""
        await self._http.close()

    def _has_work(self) -> bool:
        if not self._writer.is_writing:
            return False
        marks = self._writer.state.receipt_marks
        return marks.requested > marks.signed or not marks.epoch

    async def _work(self) -> None:
        if not self._writer.state.receipt_marks.epoch:
            await self.form_committee()
            return
        async with self._proposing:
            state = self._writer.state
            marks, committee = state.receipt_marks, current_committee(state)
            first, count = marks.signed + 1, min(marks.requested - marks.signed, RECEIPTS_RUN_MAX)
            if not count:
                return
            claims = claims_between(state, first, count)
            statement = Statement(
                log_id=committee.log_id,
                committee_digest=committee.digest,
                epoch=committee.epoch,
                first=first,
                count=count,
                root=tree_of(claims, committee.epoch).root,
                at_ms=self._clock.now_ms(),
            )
            # The last batch that has some of these claims. A third party compares the claims with the log up to this
            # batch.
            log = state.marks
            signed = await self.proposer.sign(committee, statement, claims)
            run = SignedRun(
                epoch=committee.epoch,
                first=first,
                count=count,
                root=statement.root,
                at_ms=statement.at_ms,
                signers=signed.signers,
                signature=signed.signature,
                log_position=log.position,
                log_digest=log.log_digest,
            )
            await self._writer.submit(RecordReceipts(run=run), internal_cause("receipts"))
            self._signed.add(count)

    async def _judge(self, statement: Statement, claims: Sequence[Claim]) -> str | None:
        """Compare a proposal with this coordinator's log. A follower waits until it has read as far."""
        state = self._writer.state
        if state.ledger is None or state.ledger.cluster_id != statement.log_id:
            return None
        last = statement.first + statement.count - 1

        def has_read() -> bool:
            marks = state.receipt_marks
            return marks.epoch >= statement.epoch and marks.requested >= last and marks.signed >= statement.first - 1

        if not await self._changes.until(has_read, REQUEST_MS_MAX // 2):
            return f"this coordinator's log has not reached receipt {statement.first} of epoch {statement.epoch}"
        if state.receipt_marks.epoch != statement.epoch:
            return f"epoch {statement.epoch} has ended; this is epoch {state.receipt_marks.epoch}"
        if not statement.is_handover and statement.first <= state.receipt_marks.signed:
            return f"receipt {statement.first} is signed already"
        if any(state.claims.get(claim.number) != claim for claim in claims):
            return "the log has other receipts under these numbers"
        return ""


def _read_identity(vault: Vault, random: Random) -> bytes:
    """The seed of this coordinator's own key. It is made once, and is not derived from the cluster's secret."""
    seed = vault.read(_IDENTITY)
    if seed is None:
        seed = random.draw(SEED_BYTES)
        vault.write(_IDENTITY, seed)
    return seed
