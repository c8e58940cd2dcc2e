"""What each machine's failure would lose: the extents and objects of which no other machine has a reachable replica."""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from weft.api.items import LISTED_MAX, ItemAtRisk, MachineRisk
from weft.coordinator.health.regions import Sight, needed_extents
from weft.ledger.core.object_repair_index import Replication
from weft.ledger.core.region import USABLE_STATES
from weft.ledger.core.replica_count import machine_of
from weft.ledger.core.state import State
from weft.model.ids import NodeId
from weft.model.item_names import item_name
from weft.model.object import ObjectHash
from weft.model.wording import format_count, name_some

_NAMES_SEARCHED_MAX: Final = 100_000
"""Names are not indexed by their objects. An object whose name comes later is listed by its hash."""


@dataclass
class _Stake:
    """The bytes of each item and the objects that only a node's machine has, and the unheard nodes it relies on."""

    items: Counter[str] = field(default_factory=Counter)
    objects: Collection[ObjectHash] = ()
    doubted: set[NodeId] = field(default_factory=set)
    together: Collection[NodeId] = ()
    """The nodes of its machine that have something at stake."""


def assess(state: State, objects: Replication, sight: Sight) -> dict[NodeId, MachineRisk]:
    """The risks of the nodes whose failure may lose data."""
    stakes, machines = defaultdict[NodeId, _Stake](_Stake), _machines(state)
    failing = {node_id: nodes for nodes in machines for node_id in nodes}
    for region in state.regions.values():
        for extent in needed_extents(region) if region.state in USABLE_STATES else ():
            holders = set() if extent.index in region.lost_extents else {one.node_id for one in extent.replicas}
            for node_id in holders:
                if not (others := holders - sight.down - failing.get(node_id, {node_id})):
                    stakes[node_id].items[item_name(region)] += extent.size_bytes
                elif others <= sight.unheard:
                    stakes[node_id].doubted |= others
    for node_id, hashes in objects.alone(sight.down).items():
        stakes[node_id].objects = hashes
    for nodes in machines:
        alone = objects.alone(sight.down | nodes) if sum(bool(objects.held_by(one)) for one in nodes) > 1 else {}
        for node_id in nodes & alone.keys():
            stakes[node_id].objects = alone[node_id]
        together = nodes & stakes.keys()
        for node_id in together:
            stakes[node_id].together = together
    if unheard_stores := {node_id for node_id in sight.unheard if objects.held_by(node_id)}:
        for node_id in filter(objects.held_by, state.nodes.keys()):
            stakes[node_id].doubted.update(islice((one for one in unheard_stores if one != node_id), LISTED_MAX))
    at_risk = {node_id: one for node_id, one in sorted(stakes.items()) if one.items or one.objects or one.doubted}
    names = _names(state, {one for stake in at_risk.values() for one in islice(stake.objects, LISTED_MAX)})
    return {node_id: _risk(node_id, stake, names) for node_id, stake in at_risk.items()}


def without_risk(node_id: NodeId) -> MachineRisk:
    """The risk of a node that `assess` leaves out."""
    return _risk(node_id, _Stake(), {})


def _machines(state: State) -> list[set[NodeId]]:
    """The nodes of each machine that has several."""
    machines = defaultdict[tuple[str, str], set[NodeId]](set)
    for node in state.nodes.values():
        machines[machine_of(state, node)].add(node.node_id)
    return [nodes for nodes in machines.values() if len(nodes) > 1]


def _names(state: State, hashes: Collection[ObjectHash]) -> dict[ObjectHash, str]:
    searched = islice(state.names.values(), _NAMES_SEARCHED_MAX if hashes else 0)
    return {one.object_hash: one.name for one in searched if one.object_hash in hashes}


def _risk(node_id: NodeId, stake: _Stake, names: Mapping[ObjectHash, str]) -> MachineRisk:
    items = [ItemAtRisk(name=name, size_bytes=size) for name, size in stake.items.most_common(LISTED_MAX)]
    losses = [f"a part or all of {name_some(stake.items)}"] if stake.items else []
    losses += [format_count(len(stake.objects), "object")] if stake.objects else []
    if losses:
        failing = f"the machine of {name_some(stake.together)}" if len(stake.together) > 1 else node_id
        summary = f"If {failing} fails, the cluster loses {', and '.join(losses)}."
    elif stake.doubted:
        summary = (
            f"What a failure would lose is unknown: this coordinator has not heard from {name_some(stake.doubted)}."
        )
    else:
        summary = f"Nothing is lost if {node_id} fails."
    return MachineRisk(
        node_id=node_id,
        verdict="loses data" if losses else "unknown" if stake.doubted else "loses nothing",
        summary=summary,
        item_count=len(stake.items),
        object_count=len(stake.objects),
        items=items,
        objects=sorted(names.get(one, one) for one in islice(stake.objects, LISTED_MAX)),
    )
