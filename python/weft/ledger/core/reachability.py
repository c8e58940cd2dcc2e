"""Which nodes get nothing new, because they and others cannot reach each other. Pure functions.

A program on any machine may read what is placed on a node, and nodes copy from each other. So the nodes that are left
must all reach each other. One node behind a closed port takes part in most of the failures, and is left out alone.
"""

from collections import Counter
from collections.abc import Callable, Collection
from typing import NamedTuple

from weft.model.ids import NodeId


class Failure(NamedTuple):
    """A node that tried to reach another one, and did not."""

    source: NodeId
    target: NodeId


def cut_off(
    failures: Collection[Failure], lenders: Collection[NodeId], joined_at_ms: Callable[[NodeId], int]
) -> frozenset[NodeId]:
    """The nodes to leave out, so that no failure remains between the others.

    Again and again, this leaves out the node with the most failures; of those with as many, the one that others fail to
    reach. If two are equal in both, programs on either would miss the other, so both are left out. What if no lender
    would remain then, as with two machines that both have their ports closed? Then the newest is left out alone.
    """
    out: set[NodeId] = set()
    left = set(failures)
    while left:
        sources, targets = Counter(one.source for one in left), Counter(one.target for one in left)
        marks = {node_id: (sources[node_id] + targets[node_id], targets[node_id]) for node_id in sources | targets}
        most = max(marks.values())
        worst = {node_id for node_id, mark in marks.items() if mark == most}
        if not any(node_id not in out and node_id not in worst for node_id in lenders):
            worst = {max(worst, key=lambda node_id: (joined_at_ms(node_id), node_id))}
        out |= worst
        left = {one for one in left if one.source not in worst and one.target not in worst}
    return frozenset(out)
