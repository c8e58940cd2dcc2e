"""Replaying the log gives exactly the current state, and only batches that continue the log are accepted."""

from collections import Counter
from collections.abc import Callable
from typing import Any, get_args

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from harness.core import CoreHarness, register_node, replay
from weft.ledger.core.dispatch import APPLICATIONS, DECISIONS
from weft.ledger.core.replay import follow
from weft.ledger.core.state import State, state_digest
from weft.model.attachment import Closing, Mode
from weft.model.batch import SealedBatch, seal
from weft.model.commands import (
    AdmitBeat,
    CloseAttachment,
    Command,
    ConfirmRegion,
    DeleteRegion,
    DestroyCluster,
    FailRegion,
    FinishRegion,
    FoundCluster,
    GiveUpNode,
    LoseExtents,
    MarkHealed,
    MarkMissing,
    NameObject,
    OpenAttachment,
    PlanRegion,
    RegisterEndpoint,
    RegisterObject,
    RemoveNode,
    ReportReplicas,
    SealRegion,
    UnnameObject,
)
from weft.model.digest_encoding import Digest
from weft.model.endpoint import RdmaHalf, TcpHalf
from weft.model.errors import JournalDamaged, Rejected
from weft.model.events import Event
from weft.model.ids import AttachmentId, Incarnation, NodeId, RegionId, RegionName, Term
from weft.model.object import ObjectHash
from weft.model.object_name import ObjectName
from weft.model.region import RegionState
from weft.model.stripes import STRIPE_BYTES

NODES = [NodeId(name) for name in "abc"]
NAMES = [RegionName(name) for name in "rs"]
nodes, names = st.sampled_from(NODES), st.sampled_from(NAMES)
incarnations = st.integers(1, 3).map(Incarnation)
object_names = st.sampled_from([ObjectName("data/a"), ObjectName("data/b")])
hashes = st.sampled_from([ObjectHash("1" * 64), ObjectHash("2" * 64)])


def test_every_command_and_event_has_its_rule() -> None:
    assert set(DECISIONS) == set(get_args(Command))
    assert set(APPLICATIONS) == set(get_args(Event))


@st.composite
def commands(draw: st.DrawFn, core: CoreHarness) -> Command:
    """Draw a command that may be valid or not: about half of the ids it names exist."""
    region_ids = [*core.state.regions.keys(), RegionId("r" + "f" * 16)]
    attachment_ids = [*core.state.attachments.keys(), AttachmentId("a" + "f" * 16)]
    region_id = draw(st.sampled_from(region_ids))
    # Only the drawn kind is built: building all of them takes ten times as long as the rest of the test.
    kinds: list[Callable[[], st.SearchStrategy[Any]]] = [
        lambda: st.builds(register_node, nodes, st.integers(0, 6)),
        lambda: st.builds(register_node, nodes, st.integers(0, 6)),
        lambda: st.builds(AdmitBeat, node_id=nodes, incarnation=incarnations),
        lambda: st.builds(AdmitBeat, node_id=nodes, incarnation=incarnations),
        lambda: st.builds(GiveUpNode, node_id=nodes, incarnation=incarnations),
        lambda: st.builds(RemoveNode, node_id=nodes),
        lambda: st.builds(RegisterEndpoint, node_id=nodes, half=st.sampled_from([_TCP, _RDMA])),
        lambda: st.builds(
            PlanRegion,
            name=names,
            size_bytes=st.integers(1, 8 * STRIPE_BYTES),
            lenders_max=st.sampled_from([None, 1, 2]),
        ),
        lambda: st.builds(PlanRegion, name=names, size_bytes=st.integers(1, 8 * STRIPE_BYTES)),
        lambda: st.builds(ConfirmRegion, region_id=st.just(region_id)),
        lambda: st.builds(ConfirmRegion, region_id=st.just(region_id)),
        lambda: st.builds(FailRegion, region_id=st.just(region_id), error=st.just("x")),
        lambda: st.builds(
            LoseExtents,
            region_id=st.just(region_id),
            node_id=nodes,
            incarnation=incarnations,
            indices=st.lists(st.integers(0, 4), max_size=3).map(tuple),
            error=st.just("x"),
        ),
        lambda: st.builds(SealRegion, name=names),
        lambda: st.builds(DeleteRegion, name=names, force=st.booleans()),
        lambda: st.builds(FinishRegion, region_id=st.just(region_id), released=st.lists(nodes).map(tuple)),
        lambda: st.builds(
            OpenAttachment, region=names, mode=st.sampled_from(list(Mode)), holder=st.just("h"), takeover=st.booleans()
        ),
        lambda: st.builds(
            CloseAttachment,
            region=names,
            attachment_id=st.sampled_from(attachment_ids),
            reason=st.sampled_from(list(Closing)),
        ),
        lambda: st.builds(FoundCluster, name=st.just("c"), nodes=st.just(())),
        lambda: st.builds(RegisterObject, object_hash=hashes, size_bytes=st.just(1), replicas_wanted=st.integers(1, 3)),
        lambda: st.builds(NameObject, name=object_names, object_hash=hashes),
        lambda: st.builds(UnnameObject, name=object_names, with_object=st.booleans()),
        lambda: st.builds(MarkHealed, object_hash=hashes, node_id=nodes),
        lambda: st.builds(MarkMissing, object_hash=hashes, node_id=nodes),
        lambda: st.builds(
            ReportReplicas,
            node_id=nodes,
            incarnation=incarnations,
            held=st.lists(hashes, max_size=2).map(tuple),
            gone=st.lists(st.tuples(hashes, st.sampled_from(["missing", "corrupt"])), max_size=1).map(tuple),
        ),
    ]
    if draw(st.integers(0, 40)) == 0:
        return DestroyCluster()
    chosen: Command = draw(draw(st.sampled_from(kinds))())
    return chosen


_TCP = TcpHalf(address="10.0.0.1", port=1)
_RDMA = RdmaHalf(queue_pair=1, lid=2, gid=bytes(16), packet_sequence=3)


def check_indexes_match_tables(state: State) -> None:
    assert {region.name: region.region_id for region in state.regions.values()} == dict(state.region_ids.items())
    assert Counter(named.object_hash for named in state.names.values()) == dict(state.name_counts.items())
    for row in state.nodes.values():
        charged = 0
        for region_id in state.holdings.get(row.node_id) or ():
            region = state.regions.get(region_id)
            assert region is not None
            for extent in region.layout.extents_of(row.node_id):
                assert extent.primary.incarnation == row.incarnation
                charged += extent.size_bytes if extent.index not in region.lost_extents else 0
        assert row.reserved_bytes == charged
        assert row.reserved_bytes <= row.lend_bytes
    assert all(node_id in state.nodes for node_id in (*state.holdings.keys(), *state.endpoints.keys()))


def check_replicas_are_on_distinct_nodes_of_cluster(state: State) -> None:
    for found in state.objects.values():
        assert list(found.replicas) == sorted(set(found.replicas))
        assert all(node_id in state.nodes for node_id in found.replicas)


def check_region_has_one_writer_or_is_sealed(state: State) -> None:
    listed = set()
    for region in state.regions.values():
        open_ones = [state.attachments.get(attachment_id) for attachment_id in region.attachment_ids]
        modes = [attachment.mode for attachment in open_ones if attachment is not None]
        assert len(modes) == len(region.attachment_ids)
        assert modes in ([], [Mode.EXCLUSIVE]) or (region.sealed and Mode.EXCLUSIVE not in modes)
        assert all(one is not None and region.floor <= one.generation <= region.generation for one in open_ones)
        listed |= set(region.attachment_ids)
    assert listed == set(state.attachments.keys())


def check_lost_extent_is_recorded(state: State) -> None:
    for region in state.regions.values():
        if region.lost_extents:
            assert region.state in (RegionState.DAMAGED, RegionState.FAILED, RegionState.DELETING)
        for extent in region.layout.extents():
            row = state.nodes.get(extent.primary.node_id)
            alive = row is not None and row.incarnation == extent.primary.incarnation
            assert alive or extent.index in region.lost_extents


@given(st.data())
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_replay_equals_current_state(data: st.DataObject) -> None:
    core = CoreHarness.with_cluster()
    floors: dict[RegionId, int] = {}
    for _ in range(data.draw(st.integers(1, 25))):
        core.silent = frozenset(data.draw(st.sets(nodes, max_size=1)))
        batch = [data.draw(commands(core)) for _ in range(data.draw(st.integers(1, 4)))]
        for outcome in core.execute_batch(*batch):
            assert isinstance(outcome, tuple | Rejected)
        check_indexes_match_tables(core.state)
        check_region_has_one_writer_or_is_sealed(core.state)
        check_lost_extent_is_recorded(core.state)
        check_replicas_are_on_distinct_nodes_of_cluster(core.state)
        for region in core.state.regions.values():
            assert region.floor >= floors.get(region.region_id, 0)
            floors[region.region_id] = region.floor
    assert state_digest(replay(core.log)) == state_digest(core.state)


def test_different_states_have_different_digests() -> None:
    assert state_digest(CoreHarness.with_cluster(register_node("a")).state) != state_digest(
        CoreHarness.with_cluster(register_node("b")).state
    )


def test_refused_command_changes_nothing() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    before = state_digest(core.state), len(core.log)
    core.execute_batch(register_node("a"), RemoveNode(node_id=NodeId("z")))
    assert (state_digest(core.state), len(core.log)) == before


def tampered(sealed: SealedBatch, **changes: Any) -> SealedBatch:
    return seal(msgspec.structs.replace(sealed.batch, **changes))


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ({"position": 4}, "follows position 2"),
        ({"position": 2}, "follows position 2"),
        ({"parent": Digest(bytes(32))}, "parent"),
        ({"cluster_id": bytes(16)[:-1] + b"\1"}, "another cluster"),
        ({"term": Term(0)}, "after term 1 had begun"),
        ({"publisher": "stranger"}, "where 1 was expected"),
    ],
)
def test_batch_that_does_not_continue_log_is_refused(change: dict[str, Any], complaint: str) -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    core.execute(RemoveNode(node_id=NodeId("a")))
    state = replay(core.log[:2])
    with pytest.raises(JournalDamaged, match=complaint):
        follow(state, tampered(core.log[2], **change))


@pytest.mark.parametrize("step", [-1, 1])
def test_gap_or_repeat_in_sequence_is_refused(step: int) -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    last = core.log[1].batch
    entries = tuple(msgspec.structs.replace(entry, sequence=entry.sequence + step) for entry in last.entries)
    with pytest.raises(JournalDamaged):
        follow(replay(core.log[:1]), tampered(core.log[1], entries=entries))


def test_log_must_start_by_opening_ledger() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    first = core.log[0].batch
    with pytest.raises(JournalDamaged, match="does not open"):
        follow(State(), tampered(core.log[0], entries=first.entries[1:]))
