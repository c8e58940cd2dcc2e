"""Attachments: which modes may be in a region together, and the generation below which grants are refused."""

from collections.abc import Callable

import pytest

from harness.core import CoreHarness
from weft.ledger.core.holdings import target_generation
from weft.model.attachment import Closing, Mode
from weft.model.commands import CloseAttachment, ConfirmRegion, OpenAttachment, PlanRegion, SealRegion
from weft.model.errors import (
    AttachmentConflict,
    AttachmentNotFound,
    NotYet,
    RegionInUse,
    RegionNotReady,
    RegionNotSealed,
    RegionSealed,
    WeftError,
)
from weft.model.events import AttachmentClosed, AttachmentOpened
from weft.model.ids import AttachmentId, NodeId, RegionName
from weft.model.region import Region, RegionState
from weft.model.stripes import STRIPE_BYTES

Build = Callable[..., CoreHarness]
R = RegionName("r")


def attach(
    core: CoreHarness, mode: Mode = Mode.EXCLUSIVE, holder: str = "me", takeover: bool = False
) -> AttachmentOpened:
    opened = core.execute(OpenAttachment(region=R, mode=mode, holder=holder, takeover=takeover))[-1]
    assert isinstance(opened, AttachmentOpened)
    return opened


def detach(core: CoreHarness, attachment_id: AttachmentId) -> None:
    core.execute(CloseAttachment(region=R, attachment_id=attachment_id, reason=Closing.DETACHED))


def region(core: CoreHarness) -> Region:
    (found,) = core.state.regions.values()
    return found


@pytest.mark.parametrize(
    ("sealed", "present", "wanted", "outcome"),
    [
        (False, None, Mode.EXCLUSIVE, None),
        (False, None, Mode.READ, RegionNotSealed),
        (False, None, Mode.PRIVATE, RegionNotSealed),
        (False, None, Mode.SHARED, NotYet),
        (False, Mode.EXCLUSIVE, Mode.EXCLUSIVE, AttachmentConflict),
        (False, Mode.EXCLUSIVE, Mode.READ, RegionNotSealed),
        (True, None, Mode.EXCLUSIVE, RegionSealed),
        (True, None, Mode.READ, None),
        (True, None, Mode.PRIVATE, None),
        (True, Mode.READ, Mode.READ, None),
        (True, Mode.READ, Mode.PRIVATE, None),
        (True, Mode.PRIVATE, Mode.READ, None),
        (True, Mode.READ, Mode.EXCLUSIVE, RegionSealed),
        (True, None, Mode.SHARED, NotYet),
    ],
)
def test_compatibility_of_attachment_modes(
    with_region: Build, sealed: bool, present: Mode | None, wanted: Mode, outcome: type[WeftError] | None
) -> None:
    core = with_region(2, 8)
    if sealed:
        core.execute(SealRegion(name=R))
    if present is not None:
        attach(core, present, "other")
    if outcome is None:
        attach(core, wanted)
        return
    with pytest.raises(outcome):
        attach(core, wanted)


def test_each_attachment_gets_next_generation(with_region: Build) -> None:
    core = with_region(2, 8)
    first = attach(core)
    detach(core, first.attachment_id)
    second = attach(core)
    assert (first.generation, second.generation) == (1, 2)


def test_takeover_closes_and_fences_old_attachment(with_region: Build) -> None:
    core = with_region(2, 8)
    old = attach(core, holder="old")
    closed, opened = core.execute(OpenAttachment(region=R, mode=Mode.EXCLUSIVE, holder="new", takeover=True))
    assert closed == AttachmentClosed(attachment_id=old.attachment_id, reason=Closing.TAKEN_OVER)
    assert isinstance(opened, AttachmentOpened)
    assert region(core).floor == opened.generation > old.generation


def test_closed_writer_is_fenced_at_once(with_region: Build) -> None:
    core = with_region(2, 8)
    old = attach(core)
    detach(core, old.attachment_id)
    assert region(core).floor == old.generation + 1


def test_readers_are_fenced_once_oldest_detaches(with_region: Build) -> None:
    core = with_region(2, 8)
    core.execute(SealRegion(name=R))
    first, second = attach(core, Mode.READ), attach(core, Mode.READ)
    detach(core, second.attachment_id)
    assert region(core).floor == first.generation
    detach(core, first.attachment_id)
    assert region(core).floor == second.generation + 1


def test_attaching_changes_target_of_lenders(with_region: Build) -> None:
    core = with_region(2, 8)
    before = target_generation(core.state, NodeId("a"))
    attach(core)
    assert target_generation(core.state, NodeId("a")) > before


def test_region_with_writer_cannot_be_sealed(with_region: Build) -> None:
    core = with_region(2, 8)
    writer = attach(core, holder="the writer")
    with pytest.raises(RegionInUse, match="the writer"):
        core.execute(SealRegion(name=R))
    detach(core, writer.attachment_id)
    core.execute(SealRegion(name=R))
    assert core.execute(SealRegion(name=R)) == ()


def test_attachment_closes_only_once(with_region: Build) -> None:
    core = with_region(2, 8)
    mine = attach(core)
    detach(core, mine.attachment_id)
    with pytest.raises(AttachmentNotFound):
        detach(core, mine.attachment_id)


def test_planned_region_cannot_be_attached(lending: Build) -> None:
    core = lending(8)
    core.execute(PlanRegion(name=R, size_bytes=1))
    with pytest.raises(RegionNotReady, match="planned"):
        attach(core)


def test_temporary_region_is_deleted_with_its_last_attachment(lending: Build) -> None:
    core = lending(8)
    core.execute(PlanRegion(name=R, size_bytes=STRIPE_BYTES, temporary=True))
    core.execute(ConfirmRegion(region_id=region(core).region_id))
    attached = attach(core)
    core.execute(CloseAttachment(region=R, attachment_id=attached.attachment_id, reason=Closing.UNCONFIRMED))
    assert region(core).state is RegionState.READY, "the program will retry"
    core.execute(SealRegion(name=R))
    first, second = attach(core, Mode.READ), attach(core, Mode.READ)
    detach(core, first.attachment_id)
    assert region(core).state is RegionState.READY
    detach(core, second.attachment_id)
    assert region(core).state is RegionState.DELETING
