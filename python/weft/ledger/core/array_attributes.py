"""Changes the attributes of an array. An event has only what changes, so writers of different names lose nothing."""

import msgspec

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.region import existing_region
from weft.ledger.core.state import Draft, View
from weft.model.array_attributes import (
    ATTRIBUTES_BYTES_MAX,
    CLUSTER_ATTRIBUTES_BYTES_MAX,
    TOO_LARGE,
    AttributeTexts,
    attributes_bytes,
    attributes_footprint,
    decode_attribute,
)
from weft.model.commands import ChangeAttributes
from weft.model.errors import InvalidField, RegionNotFound, RegionSealed
from weft.model.events import AttributesChanged, Event
from weft.model.ids import RegionId, RegionName
from weft.model.region import Region, RegionState
from weft.model.sizes import format_size


def array_with_id(view: View, name: RegionName, region_id: RegionId) -> Region:
    """The array that a handle refers to, even if it is damaged. Raises `RegionNotFound`."""
    region = existing_region(view, name)
    if region.region_id != region_id or region.state is RegionState.DELETING:
        raise RegionNotFound(f"array {name!r} was deleted or replaced; open it again", region=name)
    if region.array is None or region.array.descr is None:
        raise RegionNotFound(f"region {name!r} is not an array, and only arrays have attributes", region=name)
    return region


def decide_change_attributes(view: View, command: ChangeAttributes, _context: DecisionContext) -> tuple[Event, ...]:
    region = array_with_id(view, command.name, command.region_id)
    if region.sealed:
        message = f"array {command.name!r} is sealed; unseal it to change its attributes"
        raise RegionSealed(message, region=command.name)
    present = dict(region.attributes)
    if any(name not in present for name in command.removed):
        raise InvalidField(f"array {command.name!r} lacks an attribute that is to be removed", field="removed")
    removed = tuple(present if command.clears else dict.fromkeys(command.removed))
    event = AttributesChanged(region_id=region.region_id, values=tuple(dict(command.values).items()), removed=removed)
    changed = _changed(region.attributes, event)
    if attributes_bytes(changed) > ATTRIBUTES_BYTES_MAX:
        raise InvalidField(TOO_LARGE, field="values")
    added_bytes = attributes_footprint(changed) - attributes_footprint(region.attributes)
    if added_bytes > 0 and view.attributes_footprint + added_bytes > CLUSTER_ATTRIBUTES_BYTES_MAX:
        raise InvalidField(
            f"the attributes of all arrays together can have at most {format_size(CLUSTER_ATTRIBUTES_BYTES_MAX)}; "
            "delete attributes or arrays, or store large values in an array",
            field="values",
        )
    for name, text in event.values:
        try:
            decode_attribute(text)
        except ValueError as error:
            raise InvalidField(f"attribute {name[:64]!r} is not valid JSON: {error}", field="values") from None
    return () if changed == region.attributes else (event,)


def apply_attributes_changed(draft: Draft, event: AttributesChanged) -> None:
    region = draft.regions.get(event.region_id)
    assert region is not None, "only an existing array has attributes"
    attributes = _changed(region.attributes, event)
    draft.attributes_footprint += attributes_footprint(attributes) - attributes_footprint(region.attributes)
    draft.regions.put(region.region_id, msgspec.structs.replace(region, attributes=attributes))


def _changed(attributes: AttributeTexts, event: AttributesChanged) -> AttributeTexts:
    removed = set(event.removed)
    kept = {name: text for name, text in attributes if name not in removed}
    return tuple((kept | dict(event.values)).items())
