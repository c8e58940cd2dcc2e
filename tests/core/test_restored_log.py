"""A log that was set back to an older copy gives out no number that nodes and lenders have seen already."""

from harness.core import CoreHarness, core_with_lenders, replay
from weft.ledger.core.holdings import target_generation
from weft.ledger.core.snapshot import capture, describe, restore
from weft.ledger.core.state import state_digest
from weft.model.attachment import Closing, Mode
from weft.model.commands import CloseAttachment, ConfirmRegion, OpenAttachment, OpenTerm, PlanRegion
from weft.model.events import AttachmentOpened
from weft.model.ids import NodeId, RegionName
from weft.model.stripes import STRIPE_BYTES

A, R = NodeId("a"), RegionName("r")


def attach_once(core: CoreHarness) -> AttachmentOpened:
    opened = core.execute(OpenAttachment(region=R, mode=Mode.EXCLUSIVE, holder="me", takeover=False))[-1]
    assert isinstance(opened, AttachmentOpened)
    core.execute(CloseAttachment(region=R, attachment_id=opened.attachment_id, reason=Closing.DETACHED))
    return opened


def core_with_region() -> CoreHarness:
    core = core_with_lenders(8)
    core.execute(PlanRegion(name=R, size_bytes=STRIPE_BYTES))
    core.execute(ConfirmRegion(region_id=next(iter(core.state.regions.keys()))))
    return core


def restored(core: CoreHarness, batches: int) -> CoreHarness:
    """The cluster a minute later, after its coordinator has started with only the first batches of its log."""
    again = CoreHarness()
    again.log, again.state = core.log[:batches], replay(core.log[:batches])
    again.now_ms = core.now_ms + 60_000
    again.execute(OpenTerm(writer="test"))
    return again


def test_restored_log_gives_nodes_newer_targets() -> None:
    core = core_with_region()
    backup = len(core.log)
    for _ in range(20):
        attach_once(core)
    again = restored(core, backup)
    assert target_generation(again.state, A) > target_generation(core.state, A)


def test_restored_log_fences_off_lost_attachments() -> None:
    core = core_with_region()
    backup = len(core.log)
    lost = [attach_once(core) for _ in range(20)]
    assert [one.generation for one in lost] == list(range(1, 21))
    again = restored(core, backup)
    assert attach_once(again).generation > lost[-1].generation


def test_generations_grow_when_clock_is_set_back() -> None:
    core = core_with_region()
    before = target_generation(core.state, A)
    core.now_ms -= 3_600_000
    core.execute(OpenTerm(writer="test"))
    assert target_generation(core.state, A) > before


def test_snapshot_keeps_generations_of_term() -> None:
    core = core_with_region()
    again = restore(describe(capture(core.state)))
    assert (again.generation, state_digest(again)) == (core.state.generation, state_digest(core.state))
