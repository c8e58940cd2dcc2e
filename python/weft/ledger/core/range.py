"""The members of ranges. Pages and their owners are the business of each range's manager."""

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.node import existing_node
from weft.ledger.core.range_members import keep_members
from weft.ledger.core.state import Draft, View
from weft.model.commands import JoinRange, LeaveRange
from weft.model.errors import InvalidField
from weft.model.events import Event, RangeJoined, RangeLeft
from weft.model.node import NodeStatus
from weft.model.range import MEMBERS_MAX, RANGES_MAX, Range, RangeMember


def is_offline(view: View, member: RangeMember) -> bool:
    """Whether the log has the member's node as offline."""
    node = view.nodes.get(member.node_id)
    return node is None or node.status is NodeStatus.OFFLINE


def decide_join_range(view: View, command: JoinRange, _: DecisionContext) -> tuple[Event, ...]:
    """Append a member, in place of an earlier one of its node. Raises `InvalidField` at either limit."""
    existing_node(view, command.node_id)
    member = RangeMember(
        serial=view.range_serial + 1,
        node_id=command.node_id,
        incarnation=command.incarnation,
        host=command.host,
        port=command.port,
    )
    joined = RangeJoined(key=command.key, member=member)
    if (found := view.ranges.get(command.key.range_id)) is None:
        return (*_make_room(view), joined)
    if (earlier := found.member_on(command.node_id)) is not None:
        is_same = earlier.incarnation == command.incarnation
        return () if is_same else (RangeLeft(range_id=found.key.range_id, serial=earlier.serial), joined)
    if len(found.members) >= MEMBERS_MAX:
        raise InvalidField(
            f"range {found.key.name!r} has {MEMBERS_MAX} members, which is the limit; stop one, remove a dead node "
            "with `weft node remove`, or use another name",
            field="name",
        )
    return (joined,)


def decide_leave_range(view: View, command: LeaveRange, _: DecisionContext) -> tuple[Event, ...]:
    """Remove a member, if it is still there."""
    found = view.ranges.get(command.range_id)
    if found is None or all(member.serial != command.serial for member in found.members):
        return ()
    return (RangeLeft(range_id=command.range_id, serial=command.serial),)


def apply_range_joined(draft: Draft, event: RangeJoined) -> None:
    """Append the member. The first one creates the range."""
    earlier = () if (found := draft.ranges.get(event.key.range_id)) is None else found.members
    draft.ranges.put(event.key.range_id, Range(key=event.key, members=(*earlier, event.member)))
    draft.range_serial = event.member.serial


def apply_range_left(draft: Draft, event: RangeLeft) -> None:
    """Remove the member. The last one takes the range with it."""
    found = draft.ranges.get(event.range_id)
    assert found is not None, "only a member leaves"
    keep_members(draft, found, lambda member: member.serial != event.serial)


def _make_room(view: View) -> list[Event]:
    """At the limit, the events that drop a range whose nodes are all offline: the one that was joined longest ago."""
    if len(view.ranges) < RANGES_MAX:
        return []
    abandoned = [one for one in view.ranges.values() if all(is_offline(view, member) for member in one.members)]
    if not abandoned:
        raise InvalidField(
            f"the cluster has {RANGES_MAX} ranges in use, which is the limit; stop the pagers of one, or remove "
            "their nodes with `weft node remove`",
            field="name",
        )
    oldest = min(abandoned, key=lambda one: one.members[-1].serial)
    return [RangeLeft(range_id=oldest.key.range_id, serial=member.serial) for member in oldest.members]
