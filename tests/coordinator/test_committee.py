"""Committees of coordinators that sign receipts, with members that are down, malicious or behind."""

import base64
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from tests.coordinator.committees import Committees
from weft.coordinator.committee import key_generation
from weft.coordinator.committee.ballots import Ballots
from weft.coordinator.committee.member import CommitteeMember
from weft.coordinator.committee.messages import Post, Propose, Sign, Signed, Voted, read_reply
from weft.coordinator.committee.pacer import Pacer
from weft.coordinator.committee.peers import CommitteePeers, PeerState
from weft.coordinator.committee.vault import FileVault, MemoryVault
from weft.coordinator.writer.writer import Writer
from weft.ledger.receipts.verification import tree_of, verify_receipt
from weft.model.commands import FormCommittee
from weft.model.errors import BadMessage, BadShare, CommitteeFailed, Misconfigured, Unavailable, VoteRefused
from weft.model.ids import Cause, ClusterId
from weft.model.receipt import Claim, Committee, Statement, workload_id
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.interfaces import Answer
from weft.runtime.system_clock import SystemRandom
from weft.testing.clock import EPOCH_MS
from weft.testing.liar import lying

Make = Callable[..., Committees]


@pytest.fixture
def committees() -> Iterator[Make]:
    """Return a function that makes committees, which are closed after the test."""
    made: list[Committees] = []

    def make(count: int, *, shared: bool = False) -> Committees:
        made.append(Committees(count, shared=shared))
        return made[-1]

    yield make
    for cluster in made:
        cluster.close()


@pytest.fixture
def lab(committees: Make) -> "MemberLab":
    return MemberLab(committees(4))


def statement_of(committee: Committee, claims: list[Claim]) -> Statement:
    return Statement(
        log_id=committee.log_id,
        committee_digest=committee.digest,
        epoch=committee.epoch,
        first=claims[0].number,
        count=len(claims),
        root=tree_of(claims, committee.epoch).root,
        at_ms=EPOCH_MS,
    )


def claim(number: int, node: str = "n1") -> Claim:
    return Claim(number=number, workload_id=workload_id("w"), blob_hash=bytes(32), nodes=(node,), at_ms=1)


@pytest.mark.parametrize("shared", [False, True], ids=["own logs", "a shared log"])
def test_three_of_four_coordinators_sign_receipt(committees: Make, shared: bool) -> None:
    cluster = committees(4, shared=shared)
    committee = cluster.start()
    down = next(name for name in reversed(cluster.hosts) if name != cluster.writer())
    cluster.hosts[down].kill(silently=True)
    cluster.request("w")
    receipt = cluster.receipt("w", limit_s=2.0)
    verify_receipt(receipt, committee.group_key.hex())
    assert len(receipt.signers) == 3


def test_round_without_quorum_times_out(committees: Make) -> None:
    cluster = committees(4)
    committee = cluster.start()
    for name in ("c3", "c4"):
        cluster.hosts[name].kill(silently=True)
    cluster.request("w")
    state = cluster.hosts["c1"].state
    assert state is not None
    claims, began_s = list(state.claims.values()), cluster.loop.time()
    with pytest.raises(CommitteeFailed) as failed:
        cluster.run(cluster.receipts_of("c1").proposer.sign(committee, statement_of(committee, claims), claims))
    assert failed.value.state == "timed_out"
    assert cluster.loop.time() - began_s <= 5.1
    assert state.receipt_marks.signed == 0


def test_receipt_waits_for_quorum(
    committees: Make,
) -> None:
    cluster = committees(4)
    cluster.start()
    for name in ("c3", "c4"):
        cluster.hosts[name].kill()
    cluster.request("w")
    cluster.loop.run_for(8.0)
    state = cluster.hosts["c1"].state
    assert state is not None
    assert state.receipt_marks.signed == 0
    cluster.hosts["c3"].start()
    verify_receipt(cluster.receipt("w"))


def test_silent_peer_is_failed_until_it_answers(committees: Make) -> None:
    cluster = committees(3)
    cluster.start()
    peers = cluster.receipts_of("c1").peers

    def state() -> PeerState:
        return peers.status_of("http://c3").state

    cluster.until(lambda: state() is PeerState.CONNECTED)
    cluster.hosts["c3"].kill()
    cluster.until(lambda: state() is PeerState.FAILED)
    cluster.hosts["c3"].start()
    cluster.until(lambda: state() is PeerState.CONNECTED)


def test_member_with_bad_share_is_reported_and_excluded(committees: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = committees(4)
    committee = cluster.start()
    faulty = cluster.receipts_of("c2").member
    honest, corrupted = CommitteeMember.sign, lying(CommitteeMember.sign)
    monkeypatch.setattr(
        CommitteeMember,
        "sign",
        lambda member, sender, request: (corrupted if member is faulty else honest)(member, sender, request),
    )
    key = cluster.receipts_of("c2").public_key
    for number in range(8):
        cluster.request(f"w{number}")
        receipt = cluster.receipt(f"w{number}", limit_s=3.0)
        verify_receipt(receipt)
        if cluster.receipts_of("c1").proposer.faulty.faults:
            break
        cluster.loop.run_for(1.5)  # After a pause, all members are asked.
    assert list(cluster.receipts_of("c1").proposer.faulty.faults) == [key]
    assert committee.members[receipt.signers[0] - 1].public_key != key


def test_member_with_invalid_commitment_is_excluded(committees: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = committees(4)
    cluster.start()
    faulty, honest = cluster.receipts_of("c2").member, CommitteeMember._vote

    async def vote(member: CommitteeMember, sender: bytes, request: Propose) -> Voted:
        voted = await honest(member, sender, request)
        return msgspec.structs.replace(voted, commitment=b"nothing") if member is faulty else voted

    monkeypatch.setattr(CommitteeMember, "_vote", vote)
    for number in range(4):
        cluster.request(f"w{number}")
        verify_receipt(cluster.receipt(f"w{number}", limit_s=3.0))
    assert set(cluster.receipts_of("c1").proposer.faulty.faults) <= {cluster.receipts_of("c2").public_key}


def test_new_writer_signs_pending_receipts(committees: Make) -> None:
    cluster = committees(4, shared=True)
    committee = cluster.start()
    first = cluster.writer()
    others = [name for name in cluster.hosts if name != first]
    for name in others:
        cluster.network.cut(first, name)
    cluster.request("w")
    cluster.hosts[first].kill()
    cluster.until(
        lambda: any(host.coordinator and host.coordinator.writer.is_leader for host in cluster.hosts.values())
    )
    assert cluster.writer() != first
    verify_receipt(cluster.receipt("w"), committee.group_key.hex())


def test_writer_without_share_lets_others_sign(committees: Make) -> None:
    cluster = committees(4, shared=True)
    old = cluster.start()
    for host in cluster.hosts.values():
        host.kill()
    cluster.hosts["c4"].vault.secrets.clear()
    cluster.hosts["c4"].start()
    cluster.until(lambda: cluster.is_writer("c4"))
    for name in ("c1", "c2", "c3"):
        cluster.hosts[name].start()
    cluster.request("w")
    verify_receipt(cluster.receipt("w"), old.group_key.hex())
    new = cluster.run(cluster.receipts_of("c4").form_committee())
    cluster.request("v")
    verify_receipt(cluster.receipt("v"), old.group_key.hex())
    assert cluster.receipts_of("c4").public_key in {member.public_key for member in new.members}


def test_members_sign_for_log_whose_coordinator_lost_its_key(committees: Make) -> None:
    cluster = committees(4)
    old = cluster.start()
    cluster.hosts["c1"].kill()
    cluster.hosts["c1"].vault.secrets.clear()
    cluster.hosts["c1"].start()
    cluster.until(lambda: cluster.is_writer("c1"))
    assert cluster.writer() == "c1", "the log of the coordinator that lost its key"
    number = cluster.request("w")
    found = cluster.receipt("w")
    verify_receipt(found, old.group_key.hex())
    state = cluster.hosts["c1"].state
    assert state is not None
    assert (found.number, found.log_digest) != (number, state.marks.log_digest.hex()), "the log has gone on since"
    held = cluster.hosts["c1"].rows()[found.log_position - 1]  # type: ignore[operator]
    assert held.digest.hex() == found.log_digest
    cluster.run(cluster.receipts_of("c1").form_committee())
    cluster.request("v")
    verify_receipt(cluster.receipt("v"), old.group_key.hex())


def test_running_founder_alone_proposes_for_its_log(committees: Make) -> None:
    cluster = committees(4)
    old = cluster.start()
    cluster.request("w")
    statement = cluster.statement("w")
    with pytest.raises(CommitteeFailed, match="only the committee's founder"):
        cluster.run(cluster.receipts_of("c2").proposer.sign(old, *statement), "c2")


def test_old_committee_signs_key_of_next_epoch(committees: Make) -> None:
    cluster = committees(4)
    old = cluster.start()
    cluster.request("a")
    cluster.receipt("a")
    new = cluster.run(cluster.receipts_of("c1").form_committee())
    assert (new.epoch, new.group_key == old.group_key) == (2, False)
    cluster.request("b")
    receipt = cluster.receipt("b")
    verify_receipt(receipt, old.group_key.hex())
    verify_receipt(receipt, new.group_key.hex())
    claims = [claim(2)]
    answered = cluster.run(
        cluster.receipts_of("c1").proposer.ask(
            old, 1, Propose(statement=statement_of(old, claims), claims=tuple(claims), attempt=bytes(16)), 1_000
        )
    )
    assert "epoch" in answered.reply.reason


def test_unused_key_shares_are_deleted(committees: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_generation, "SHARES_MAX", 4)
    cluster = committees(2)
    cluster.start()
    cluster.request("a")
    cluster.receipt("a")
    founder, log_id = cluster.receipts_of("c1")._founder, cluster.committee().log_id
    for _ in range(8):
        cluster.run(founder.form(log_id, None))
    shares = [name for name in cluster.hosts["c2"].vault.secrets if name.startswith("share-")]
    assert len(shares) == 4 + 1, "and the share that has signed"
    cluster.request("b")
    verify_receipt(cluster.receipt("b"))


def test_interrupted_handover_resumes_with_same_committee(committees: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = committees(4)
    old = cluster.start()
    signed: list[Committee] = []

    async def crash(writer: Writer, command: FormCommittee, cause: Cause) -> None:
        signed.append(command.committee)
        raise Unavailable("the process ends here", reason="test")

    with monkeypatch.context() as patched:
        patched.setattr(Writer, "submit", crash)
        with pytest.raises(Unavailable):
            cluster.run(cluster.receipts_of("c1").form_committee())
    cluster.hosts["c1"].kill()
    cluster.hosts["c1"].start()
    cluster.until(lambda: cluster.is_writer("c1"))
    new = cluster.run(cluster.receipts_of("c1").form_committee())
    assert [new.digest] == [committee.digest for committee in signed]
    cluster.request("w")
    verify_receipt(cluster.receipt("w"), old.group_key.hex())


def test_committee_without_quorum_is_replaced(committees: Make) -> None:
    cluster = committees(3)
    old = cluster.start()
    for name in ("c2", "c3"):
        cluster.hosts[name].kill()
        cluster.hosts[name].vault.secrets.clear()
        cluster.hosts[name].start()
    cluster.until(lambda: all(host.is_serving for host in cluster.hosts.values()))
    with pytest.raises(CommitteeFailed):
        cluster.run(cluster.receipts_of("c1").form_committee())
    new = cluster.run(cluster.receipts_of("c1").form_committee(replaces=True))
    assert new.predecessor_signature == b""
    cluster.request("w")
    verify_receipt(cluster.receipt("w"), new.group_key.hex())
    assert old.epoch + 1 == new.epoch


class MemberLab:
    """One committee member, and requests to it from another coordinator of its committee."""

    def __init__(self, cluster: Committees) -> None:
        self.cluster = cluster
        self.committee = self.cluster.start()
        self.target = self.cluster.receipts_of("c2")
        self.post = self.cluster.receipts_of("c1")._post

    def ask(self, request: Propose | Sign, number: int = 1, post: Post | None = None, age_ms: int = 0) -> object:
        host = self.cluster.hosts["c1"]
        sealed = (post or self.post).close(
            request, self.target.public_key, number.to_bytes(16, "big"), host.clock.now_ms() - age_ms, is_reply=False
        )
        return read_reply(self.post.open(self.cluster.run(self.target.member.answer(sealed), "c2"), is_reply=True))

    def propose(self, *claims: Claim, attempt: bytes = bytes(16), number: int = 1) -> object:
        listed = list(claims)
        statement = statement_of(self.committee, listed)
        return self.ask(Propose(statement=statement, claims=claims, attempt=attempt), number)


def test_member_votes_for_one_claim_per_number(lab: MemberLab) -> None:
    approved = lab.propose(claim(1), claim(2), number=1)
    assert isinstance(approved, Voted)
    assert approved.commitment
    rejected = lab.propose(claim(2, node="n2"), number=2)
    assert isinstance(rejected, Voted)
    assert "another receipt with number 2" in rejected.reason
    assert isinstance(again := lab.propose(claim(2), claim(3), number=3), Voted)
    assert again.commitment, "the same claims may be proposed in another run"
    assert "signed already" in getattr(lab.propose(claim(1), number=4), "reason", "")


def test_receipt_cannot_be_backdated(lab: MemberLab) -> None:
    early = msgspec.structs.replace(statement_of(lab.committee, [claim(1)]), at_ms=EPOCH_MS - 100_000)
    refused = lab.ask(Propose(statement=early, claims=(claim(1),), attempt=bytes(16)))
    assert getattr(refused, "check", "") == "time"


def test_malformed_claim_is_refused(lab: MemberLab) -> None:
    negative = msgspec.structs.replace(claim(1), at_ms=-1)
    statement = statement_of(lab.committee, [claim(1)])
    assert (
        getattr(lab.ask(Propose(statement=statement, claims=(negative,), attempt=bytes(16))), "check", "") == "fields"
    )


def test_votes_survive_crash(lab: MemberLab) -> None:
    lab.propose(claim(1), number=1)
    lab.cluster.hosts["c2"].kill(silently=True)
    lab.cluster.hosts["c2"].start()
    lab.cluster.until(lambda: lab.cluster.hosts["c2"].is_serving)
    lab.target = lab.cluster.receipts_of("c2")
    assert "another receipt" in getattr(lab.propose(claim(1, node="n2"), number=2), "reason", "")


def test_nonces_sign_once_and_not_after_crash(lab: MemberLab) -> None:
    commitments = {}
    target = next(n for n in (1, 2, 3, 4) if lab.committee.members[n - 1].public_key == lab.target.public_key)
    for number in {target, *range(1, 5)} - {target % 4 + 1}:
        voted = lab.cluster.run(
            lab.cluster.receipts_of("c1").proposer.ask(
                lab.committee,
                number,
                Propose(statement=statement_of(lab.committee, [claim(1)]), claims=(claim(1),), attempt=b"a" * 16),
                1_000,
            )
        )
        commitments[number] = voted.reply.commitment
    request = Sign(attempt=b"a" * 16, commitments=commitments)
    assert isinstance(lab.ask(request, 1), Signed)
    assert isinstance(lab.ask(request, 1), Signed), "a repeated request gets the same answer"
    assert getattr(lab.ask(request, 2), "check", "") == "nonces"

    lab.ask(Propose(statement=statement_of(lab.committee, [claim(1)]), claims=(claim(1),), attempt=b"b" * 16), 3)
    lab.cluster.hosts["c2"].kill()
    lab.cluster.hosts["c2"].start()
    lab.cluster.until(lambda: lab.cluster.hosts["c2"].is_serving)
    lab.target = lab.cluster.receipts_of("c2")
    assert getattr(lab.ask(Sign(attempt=b"b" * 16, commitments=commitments), 4), "check", "") == "nonces"


def test_forged_or_outdated_messages_are_refused(lab: MemberLab) -> None:
    request = Propose(statement=statement_of(lab.committee, [claim(1)]), claims=(claim(1),), attempt=bytes(16))
    stranger = SigningKey(bytes(32), Domain.PEER)
    for post, age_ms, check in [
        (Post(stranger, b"another secret"), 0, "secret"),
        (None, 61_000, "age"),
        (None, -61_000, "age"),
    ]:
        with pytest.raises(BadMessage) as refused:
            lab.ask(request, post=post, age_ms=age_ms)
        assert refused.value.check == check


class ReplayingPeer:
    """Answers every message with its answer to the first one."""

    def __init__(self, member: CommitteeMember) -> None:
        self._member = member
        self._recorded = b""

    async def send(self, method: str, url: str, *, body: bytes, **_: object) -> Answer:
        if not self._recorded:
            answered = await self._member.answer(base64.b64decode(msgspec.json.decode(body)["envelope"]))
            self._recorded = msgspec.json.encode({"envelope": base64.b64encode(answered).decode()})
        return Answer(200, {}, self._recorded)

    async def close(self) -> None:
        """Do nothing: there is no connection."""


def test_replayed_vote_does_not_count(lab: MemberLab) -> None:
    host = lab.cluster.hosts["c1"]
    assert host.process is not None
    peers = CommitteePeers(lab.post, ReplayingPeer(lab.target.member), host.clock, host.process)

    def ask(attempt: bytes) -> object:
        request = Propose(statement=statement_of(lab.committee, [claim(1)]), claims=(claim(1),), attempt=attempt)
        return lab.cluster.run(peers.ask("http://c2", lab.target.public_key, request, 1_000))

    ask(b"1" * 16)
    with pytest.raises(BadMessage) as refused:
        ask(b"2" * 16)
    assert refused.value.check == "replay"


def test_peer_cannot_vote_as_another_member(lab: MemberLab) -> None:
    sealed = lab.post.close(Voted(attempt=bytes(16)), lab.target.public_key, bytes(16), 0, is_reply=True)
    envelope = msgspec.msgpack.decode(sealed, type=dict[str, object])
    forged = msgspec.msgpack.encode({**envelope, "sender": lab.target.public_key})
    with pytest.raises(BadMessage):
        lab.post.open(forged, is_reply=True)


def test_too_few_shares_cannot_sign(lab: MemberLab) -> None:
    share = lab.cluster.receipts_of("c1").member.load_share(lab.committee.digest).key
    nonces, commitment = share.commit()
    with pytest.raises(BadShare):
        share.sign(nonces, {share.member: commitment}, b"message")


def test_secret_files_are_encrypted_and_private(tmp_path: Path) -> None:
    vault = FileVault(tmp_path / "committee", b"secret", SystemRandom())
    assert vault.read("share") is None
    vault.write("share", b"a key share")
    path = tmp_path / "committee" / "share"
    assert path.stat().st_mode & 0o777 == 0o600
    assert b"a key share" not in path.read_bytes()
    assert vault.read("share") == b"a key share"
    with pytest.raises(Misconfigured):
        FileVault(tmp_path / "committee", b"another secret", SystemRandom()).read("share")
    path.rename(tmp_path / "committee" / "identity")
    with pytest.raises(Misconfigured):
        vault.read("identity")


def test_torn_write_keeps_last_votes(tmp_path: Path) -> None:
    vault = FileVault(tmp_path, b"secret", SystemRandom())
    values = [b"1", b"2", b"3" * 10_000, b"4", b"5"]
    for index, value in enumerate(values):
        vault.write("votes", value)
        assert vault.read("votes") == value
        content = (tmp_path / "votes").read_bytes()
        if index in (1, 3, 4):
            half = (index + 1) % 2 * len(content) // 2
            (tmp_path / "votes").write_bytes(content[: half + 20] + b"torn" + content[half + 24 :])
            assert vault.read("votes") == values[index - 1]
            (tmp_path / "votes").write_bytes(content)


def test_handover_goes_to_one_committee() -> None:
    ballots = Ballots(MemoryVault())
    first = Statement(
        log_id=ClusterId(bytes(16)), committee_digest=b"c" * 32, epoch=1, first=0, count=0, root=b"a" * 32, at_ms=0
    )
    ballots.record(first, ())
    ballots.record(first, ())
    with pytest.raises(VoteRefused):
        ballots.record(msgspec.structs.replace(first, root=b"b" * 32), ())


def test_votes_bind_next_committee_but_not_replacement() -> None:
    def record(epoch: int, node: str, **more: bool) -> None:
        signed = claim(5, node)
        statement = Statement(
            log_id=ClusterId(bytes(16)),
            committee_digest=bytes([epoch]),
            epoch=epoch,
            first=5,
            count=1,
            root=b"",
            at_ms=0,
        )
        ballots.record(statement, [signed], **more)

    ballots = Ballots(MemoryVault())
    record(1, "n1")
    with pytest.raises(VoteRefused):
        record(2, "n2")
    record(2, "n2", replaces=True)
    with pytest.raises(VoteRefused):
        record(2, "n3", replaces=True)


def test_signing_uses_a_twentieth_of_time() -> None:
    pacer, now_ms, began_at_ms = Pacer(0), 0, list[int]()
    while now_ms < 60_000:
        now_ms += round(pacer.pause_ms(now_ms))
        began_at_ms.append(now_ms)
        now_ms += 25
        pacer.spend(25)
    assert began_at_ms[9] < 500, "the first rounds after a pause start at once"
    assert 25 * len(began_at_ms) == pytest.approx(60_000 / 20 + 250, rel=0.05)
