"""Judges the objects as a whole. Only those of unresponsive nodes are looked at."""

from weft.coordinator.health.regions import Sight
from weft.ledger.core.object_repair_index import Need, Replication
from weft.model.health import Health


def objects_health(objects: Replication, sight: Sight, unavailable_count: int) -> Health:
    """The health of the worst object. Copies are on disks and can return, so none counts as lost."""
    if unavailable_count or any(objects.has_single(node_id) for node_id in sight.down):
        return "unreachable"
    # The index counts the copies of a node until the log has it as offline.
    is_outdated = any(map(objects.relies_on, sight.down))
    if is_outdated and len(sight.down) > 1 and not sight.down.isdisjoint(objects.alone(sight.down)):
        return "unreachable"
    if any(map(objects.held_by, sight.unheard)):
        return "unknown"
    return "degraded" if is_outdated or objects.count(Need.SHORT) else "healthy"
