"""Removes members from ranges, for the rules of both nodes and ranges."""

from collections.abc import Callable

from weft.ledger.core.state import Draft
from weft.model.ids import NodeId
from weft.model.range import Range, RangeMember


def remove_members(draft: Draft, node_id: NodeId) -> None:
    """Remove a node's members from all ranges."""
    for found in [one for one in draft.ranges.values() if one.member_on(node_id) is not None]:
        keep_members(draft, found, lambda member: member.node_id != node_id)


def keep_members(draft: Draft, found: Range, stays: Callable[[RangeMember], bool]) -> None:
    """Remove the other members. A range without members is dropped."""
    if members := tuple(filter(stays, found.members)):
        draft.ranges.put(found.key.range_id, Range(key=found.key, members=members))
    else:
        draft.ranges.remove(found.key.range_id)
