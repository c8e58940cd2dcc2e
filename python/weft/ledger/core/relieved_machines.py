"""Finds the machines that lend memory out because their programs have more than fits there.

A region relieves the machine of a program that writes to it and cannot keep all of it. Its evicted pages
must leave its machine too: on a lender beside it, they would take up the same memory. Regions that programs only read
are data sets, which may well be where they are read.
"""

from collections import defaultdict
from collections.abc import Mapping, Set

from weft.ledger.core.state import View
from weft.model.attachment import Mode
from weft.model.ids import AttachmentId, NodeId, RegionId

RelievedNodes = Mapping[RegionId, Set[NodeId]]
"""The nodes that are on the machines which each region relieves."""


def relieved_nodes(view: View, budgets: Mapping[AttachmentId, int]) -> RelievedNodes:
    """Find them. `budgets` is how many bytes each attachment may keep, as far as its program has reported that."""
    hosts = defaultdict[str, list[RegionId]](list)
    for attachment in view.attachments.values():
        region = view.regions.get(attachment.region_id)
        if region is None or attachment.mode is not Mode.EXCLUSIVE:
            continue
        if budgets.get(attachment.attachment_id, 0) < region.size_bytes:
            hosts[attachment.holder.rpartition(":")[0]].append(region.region_id)
    found = defaultdict[RegionId, set[NodeId]](set)
    for node in view.nodes.values() if hosts else ():
        for region_id in hosts.get(node.machine.hostname, ()) if node.machine is not None else ():
            found[region_id].add(node.node_id)
    return found
