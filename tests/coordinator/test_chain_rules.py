"""The rules by which members decide a block: who may submit what, elections, and repeated requests."""

import msgspec
import pytest

from harness.core import register_node
from weft.api.rotation.messages import as_signed, sign
from weft.api.secret import RotationOrder
from weft.coordinator.chain import blocks
from weft.coordinator.chain.blocks import Head, decide_block, first_marks
from weft.coordinator.chain.requests import Request, Submitted
from weft.coordinator.writer.idempotency import RepeatWindow
from weft.ledger.core.dispatch import APPLICATIONS
from weft.ledger.core.replay import follow
from weft.ledger.core.snapshot import parse_snapshot, restore
from weft.model import commands
from weft.model.access import Recipient, Rotation
from weft.model.array import ArrayDescription
from weft.model.batch import unseal
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import AnswerForgotten, Internal, InvalidField, RotationRefused, Unavailable
from weft.model.events import ObjectRegistered
from weft.model.keyring import Phase
from weft.model.signing_keys import Domain, SigningKey
from weft.testing.chain_machines import member_key, new_chain

FOUND = commands.FoundCluster(name="c", nodes=())


class Blocks:
    """Decides and commits blocks of one request each."""

    def __init__(self, count=4):
        self.chain = new_chain([f"http://m{number}" for number in range(count)])
        self.state = restore(parse_snapshot(self.chain.snapshot, self.chain.position))
        self.marks, self.repeats = first_marks(self.chain), RepeatWindow(10)

    def send(self, member, *listed, named=False, **fields):
        submitted = tuple(Submitted("id", named, None, canonical_bytes(command)) for command in listed)
        fields = {"reign": self.marks.reign, "process": f"p{member}", "commands": submitted} | fields
        request = Request(chain="", member=member, number=self.marks.members[member].number + 1, **fields)
        decided = decide_block(self.chain, self.state, self.repeats, self.marks, [request], 1_000)
        head = msgspec.msgpack.decode(decided.head, type=Head)
        self.marks = head.marks
        if head.batch:
            self.state.merge(follow(self.state, sealed := unseal(head.batch, self.state.marks.position + 1)))
            self.repeats.remember_batch(sealed.batch)
        return decided.outcomes[member]

    def complain(self, *members):
        for member in members:
            self.send(member, complains=True)
        return self.marks.writer


@pytest.fixture
def chain():
    """Member 0 is the writer."""
    made = Blocks()
    assert made.complain(0, 1) == 0
    return made


def register(name):
    return commands.RegisterObject(object_hash=name, size_bytes=1, replicas_wanted=1)


def test_one_member_cannot_replace_the_writer(chain):
    assert chain.complain(3, 3, 3) == 0
    chain.send(3, complains=False)
    assert chain.complain(2) == 0, "the first complaint was withdrawn"
    chain.send(1, complains=True, reign=chain.marks.reign - 1)
    assert chain.marks.writer == 0, "a complaint of an earlier writer does not count"
    assert chain.complain(3) == 2
    assert (chain.state.ledger.writer, chain.state.ledger.address) == ("p2", "http://m2")


def test_seven_members_need_three_complaints():
    chain = Blocks(7)
    assert (chain.complain(5, 6), chain.complain(4)) == (None, 4)


def test_writer_cannot_escape_complaints_by_opening_terms(chain):
    chain.complain(1)
    term = chain.state.ledger.term
    chain.send(0, commands.OpenTerm(writer="p0", address="http://m0", above=chain.state.generation + 1))
    assert chain.state.ledger.term == term + 1
    assert isinstance(chain.send(0, commands.OpenTerm(writer="p3", address="http://m3"))[0], InvalidField)
    assert chain.complain(2) == 1


def test_only_the_current_writer_submits_what_depends_on_heartbeats(chain):
    refused, accepted = chain.send(1, FOUND, register("a"))
    assert (type(refused), len(accepted.events)) == (Unavailable, 1)
    reign = chain.marks.reign
    assert (chain.complain(1, 2), chain.complain(0, 1)) == (1, 0)
    assert isinstance(chain.send(0, FOUND, reign=reign)[0], Unavailable), "it was sent in an ended term"
    assert chain.send(0, FOUND)[0].events


def test_request_that_is_repeated_at_another_member_gets_the_first_answer(chain):
    first, again = chain.send(1, register("a"), register("a"), named=True)
    chain.send(0, commands.DeleteObject(object_hash="a"))
    assert chain.send(2, register("a"), named=True) == [first] == [again]
    assert "a" not in chain.state.objects


def test_append_is_refused_once_its_answer_is_forgotten(chain):
    array = ArrayDescription(label="uint8", shape=(0, 0), descr="'|u1'")
    chain.send(
        0,
        commands.FoundCluster(name="c", nodes=(register_node("a", 4),)),
        commands.AdmitBeat(node_id="a", incarnation=1),
        commands.PlanRegion(name="x", size_bytes=len(array.header()), array=array),
    )
    region_id = chain.state.region_ids.get("x")
    chain.send(0, commands.ConfirmRegion(region_id=region_id))
    append = commands.ResizeArray(
        name="x", region_id=region_id, row_bytes=0, rows=5, appends=True, seen_position=chain.state.marks.position
    )
    first = chain.send(0, append, named=True)
    for number in range(9):
        chain.send(1, register(f"o{number}"), named=True)
    assert chain.complain(1, 2) == 1
    assert chain.send(1, append, named=True) == first
    chain.send(1, register("last"), named=True)
    [refused] = chain.send(1, append, named=True)
    assert (type(refused), chain.state.regions.get(region_id).array.rows) == (AnswerForgotten, 5)
    [fresh] = chain.send(1, msgspec.structs.replace(append, seen_position=refused.facts["position"]), named=True)
    assert fresh.events[0].first_row == 5


def test_command_that_fails_halfway_leaves_no_trace(chain, monkeypatch):
    original = APPLICATIONS[ObjectRegistered]

    def apply_and_fail(draft, event):
        original(draft, event)
        assert event.object_hash != "bad"

    monkeypatch.setitem(APPLICATIONS, ObjectRegistered, apply_and_fail)
    outcomes = chain.send(0, register("a"), register("bad"), commands.DeleteObject(object_hash="bad"), register("b"))
    assert [type(one).__name__ for one in outcomes] == [
        "CommandResult",
        Internal.__name__,
        "ObjectNotFound",
        "CommandResult",
    ]
    assert sorted(chain.state.objects.keys()) == ["a", "b"]


def test_full_block_refuses_the_rest_and_still_elects(chain, monkeypatch):
    monkeypatch.setattr(blocks, "EVENT_BYTES_MAX", 300)
    chain.complain(1)
    outcomes = chain.send(2, *(register(f"o{number}") for number in range(5)), complains=True)
    assert (bool(outcomes[0].events), type(outcomes[-1]), chain.marks.writer) == (True, Unavailable, 1)


def test_writer_cannot_rotate_members_out(chain):
    key = SigningKey(member_key(0).secret[:32], Domain.MACHINE)
    everyone = tuple(Recipient(node_id=None, key=member.key) for member in chain.chain.members)

    def advance(recipients, phase):
        rotation = Rotation(serial=1, secret_id="aa", recipients=recipients, mac="", phase=phase)
        order = sign(RotationOrder(rotation=rotation, key=key.public.hex()), key)
        command = commands.AdvanceRotation(rotation=rotation, key=order.key, signed=as_signed(order))
        return chain.send(0, command, secret_id="1:aa")[0]

    assert isinstance(advance(everyone[:3], Phase.ACCEPT), RotationRefused)
    assert advance(everyone, Phase.ACCEPT).events
    for member in (1, 2, 3):
        assert isinstance(advance(everyone, Phase.PRESENT), Unavailable)
        chain.send(member, secret_id="1:aa")
    assert advance(everyone, Phase.PRESENT).events
