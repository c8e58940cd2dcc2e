"""Publishes a shared value under its name, in place of the one before.

Each value has a region with a unique name, because attachments find their region by name. The name that users know is
an alias. A value is temporary until it is published and after it is replaced, and is then deleted with its last
attachment.
"""

import msgspec

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.region import begin_deletion, usable_region
from weft.ledger.core.state import Draft, View
from weft.model.commands import PublishRegion
from weft.model.errors import RegionExists, RegionNotSealed
from weft.model.events import Event, RegionPublished
from weft.model.ids import RegionName
from weft.model.region import Region


def decide_publish_region(view: View, command: PublishRegion, context: DecisionContext) -> tuple[Event, ...]:
    """Give a sealed region its alias. Repeating this changes nothing."""
    region, replaced = usable_region(view, command.name), _named(view, command.alias)
    if region.alias == command.alias:
        return ()
    if not region.sealed:
        raise RegionNotSealed(f"region {region.name!r} is not sealed; seal it, then publish it", region=region.name)
    if region.alias is not None:
        message = f"region {region.name!r} is already published as {region.alias!r}; share a copy"
        raise RegionExists(message, region=region.alias, state=str(region.state))
    if replaced is not None and command.keeps_existing:
        message = f"{command.alias!r} was created meanwhile; open it, or choose another name"
        raise RegionExists(message, region=command.alias, state=str(replaced.state))
    if replaced is not None and replaced.alias != command.alias:
        message = f"{command.alias!r} is a region or an array, not a shared value; delete it, or choose another name"
        raise RegionExists(message, region=command.alias, state=str(replaced.state))
    published = RegionPublished(region_id=region.region_id, alias=command.alias)
    if replaced is None or replaced.attachment_ids:
        return (published,)
    return (published, *begin_deletion(view, replaced, context))


def apply_region_published(draft: Draft, event: RegionPublished) -> None:
    """Move the alias to the region."""
    if (replaced := _named(draft, event.alias)) is not None:
        draft.regions.put(replaced.region_id, msgspec.structs.replace(replaced, alias=None, temporary=True))
    region = draft.regions.get(event.region_id)
    assert region is not None, "only an existing region is published"
    draft.regions.put(region.region_id, msgspec.structs.replace(region, alias=event.alias, temporary=False))
    draft.region_ids.put(event.alias, region.region_id)


def _named(view: View, name: RegionName) -> Region | None:
    region_id = view.region_ids.get(name)
    return None if region_id is None else view.regions.get(region_id)
