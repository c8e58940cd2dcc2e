"""The floor of an array rises with everything that its writers must not miss, and aliases move atomically."""

import pytest

from harness.core import CoreHarness, core_with_lenders, replay
from weft.ledger.core.array_generations import takes_writers
from weft.ledger.core.region import existing_region
from weft.ledger.core.snapshot import describe, restore
from weft.ledger.core.state import state_digest
from weft.model import commands
from weft.model.array import ArrayDescription
from weft.model.attachment import Closing, Mode
from weft.model.errors import RegionExists, RegionInUse, RegionNotFound, RegionNotSealed
from weft.model.region import Region, RegionState, Replica

DESCRIPTION = ArrayDescription(label="uint8", shape=(8,), descr="'|u1'")


def create(core: CoreHarness, name: str, *, temporary: bool = False) -> Region:
    core.execute(
        commands.PlanRegion(name=name, size_bytes=4_104, lenders_max=1, temporary=temporary, array=DESCRIPTION)
    )
    core.execute(commands.ConfirmRegion(region_id=existing_region(core.state, name).region_id))
    return existing_region(core.state, name)


def attach(core: CoreHarness, name: str, mode: Mode) -> commands.CloseAttachment:
    opened = core.execute(commands.OpenAttachment(region=name, mode=mode, holder="me"))[-1]
    return commands.CloseAttachment(region=name, attachment_id=opened.attachment_id, reason=Closing.DETACHED)


def floor(core: CoreHarness) -> int:
    return existing_region(core.state, "x").floor


def move(core: CoreHarness) -> list[commands.Command]:
    """The steps by which the only extent of `x` moves to the other lender."""
    region = existing_region(core.state, "x")
    source = region.layout.lenders()[0].node_id
    [target] = [node for node in core.state.nodes.values() if node.node_id != source]
    extent_key = {"region_id": region.region_id, "index": 0}
    return [
        commands.PlanExtentCopy(**extent_key, replica=Replica(node_id=target.node_id, incarnation=target.incarnation)),
        commands.BeginExtentCopy(**extent_key, node_id=target.node_id),
        commands.FinishExtentCopy(**extent_key, node_id=target.node_id),
        commands.DropReplica(**extent_key, node_id=source, reason="moved"),
    ]


def test_every_step_of_a_move_and_a_seal_fences_off_writers() -> None:
    core = core_with_lenders(4, 4)
    create(core, "x")
    term = commands.OpenTerm(writer="next")
    for command in [*move(core), term, commands.SealRegion(name="x"), commands.UnsealRegion(name="x")]:
        before = floor(core)
        core.execute(command)
        assert floor(core) > before, command
    assert state_digest(replay(core.log)) == state_digest(core.state)


@pytest.mark.parametrize("mode", [Mode.EXCLUSIVE, Mode.READ])
def test_move_does_not_fence_off_a_mapping(mode: Mode) -> None:
    core = core_with_lenders(4, 4)
    create(core, "x")
    granted = floor(core)
    if mode is Mode.READ:
        core.execute(commands.SealRegion(name="x"))
    close = attach(core, "x", mode)
    core.execute_batch(*move(core))
    generation = core.state.attachments.get(close.attachment_id).generation
    assert granted < floor(core) <= generation
    assert not takes_writers(existing_region(core.state, "x"))
    core.execute_batch(close, commands.UnsealRegion(name="x"))
    assert floor(core) > generation
    assert takes_writers(existing_region(core.state, "x"))


def test_only_the_first_reader_of_a_seal_and_a_term_wakes_the_lenders() -> None:
    core = core_with_lenders(4)
    create(core, "x")
    closes, generations = [], []

    def wakes_lenders(mode: Mode = Mode.READ) -> bool:
        before = [node.generation for node in core.state.nodes.values()]
        closes.append(attach(core, "x", mode))
        generations.append(core.state.attachments.get(closes[-1].attachment_id).generation)
        assert generations[-1] >= floor(core)
        return before != [node.generation for node in core.state.nodes.values()]

    for _ in range(2):
        core.execute(commands.SealRegion(name="x"))
        assert [wakes_lenders(), wakes_lenders(), wakes_lenders(Mode.PRIVATE)] == [True, False, False]
        core.execute_batch(*closes, commands.UnsealRegion(name="x"))
        closes.clear()
        assert floor(core) > max(generations)
    core.execute(commands.SealRegion(name="x"))
    assert wakes_lenders()
    core.execute(commands.OpenTerm(writer="next"))
    assert [wakes_lenders(), wakes_lenders()] == [True, False]
    assert generations[-1] >= core.state.generations.first
    assert state_digest(replay(core.log)) == state_digest(core.state)


@pytest.mark.parametrize("is_removed", [False, True])
def test_copy_is_given_up_with_a_replica_that_may_be_its_source(is_removed: bool) -> None:
    core = core_with_lenders(4, 4, 4)
    core.execute(commands.PlanRegion(name="x", size_bytes=4_104, replicas=2, array=DESCRIPTION))
    region = existing_region(core.state, "x")
    source, kept = (replica.node_id for replica in region.layout.lenders())
    [target] = [node for node in core.state.nodes.values() if node.node_id not in (source, kept)]
    extent_key = {"region_id": region.region_id, "index": 0}
    core.execute(commands.ConfirmRegion(region_id=region.region_id))
    replica = Replica(node_id=target.node_id, incarnation=target.incarnation)
    core.execute(commands.PlanExtentCopy(**extent_key, replica=replica))
    core.execute(commands.BeginExtentCopy(**extent_key, node_id=target.node_id))
    dropped = commands.DropReplica(**extent_key, node_id=source, reason="it does not answer")
    core.execute(commands.RemoveNode(node_id=source) if is_removed else dropped)
    assert [one.node_id for one in existing_region(core.state, "x").holders()] == [kept]
    assert core.state.nodes.get(target.node_id).reserved_bytes == 0


def test_shared_attachment_only_keeps_a_temporary_array() -> None:
    core = core_with_lenders(4)
    granted = create(core, "x", temporary=True).floor
    first, second = attach(core, "x", Mode.SHARED), attach(core, "x", Mode.SHARED)
    core.execute(first)
    assert floor(core) == granted
    mapped = attach(core, "x", Mode.EXCLUSIVE)
    with pytest.raises(RegionInUse):
        core.execute(commands.DeleteRegion(name="x"))
    for command in (mapped, commands.SealRegion(name="x"), commands.UnsealRegion(name="x")):
        core.execute(command)
    assert existing_region(core.state, "x").state is RegionState.READY
    core.execute(second)
    assert existing_region(core.state, "x").state is RegionState.DELETING


def test_alias_moves_and_the_replaced_value_lasts_for_its_readers() -> None:
    core = core_with_lenders(8)
    for name in ("first", "second", "third"):
        create(core, name, temporary=True)
        with pytest.raises(RegionNotSealed):
            core.execute(commands.PublishRegion(name=name, alias="v"))
        core.execute(commands.SealRegion(name=name))
    with pytest.raises(RegionExists):
        core.execute(commands.PublishRegion(name="first", alias="second"))
    core.execute(commands.PublishRegion(name="first", alias="v"))
    reader = attach(core, "first", Mode.READ)
    for name in ("second", "third", "third"):
        core.execute(commands.PublishRegion(name=name, alias="v"))
    for state in (core.state, restore(describe(core.state))):
        assert existing_region(state, "v").name == "third"
        assert [existing_region(state, name).state for name in ("first", "second")] == ["ready", "deleting"]
    core.execute(reader)
    assert existing_region(core.state, "first").state is RegionState.DELETING
    core.execute(commands.DeleteRegion(name="v"))
    with pytest.raises(RegionNotFound):
        existing_region(core.state, "v")
