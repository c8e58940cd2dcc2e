"""How many replicas a region keeps: the default, which follows the pool, and a number that a program asks for."""

from collections.abc import Iterable

from weft.ledger.core.state import View
from weft.model.node import Node
from weft.model.region import DEFAULT_REPLICAS, Region


def machine_of(view: View, node: Node) -> tuple[str, str]:
    """Equal for nodes that fail together. Clones may share a host name, so the address counts too."""
    endpoint = view.endpoints.get(node.node_id)
    address = endpoint.tcp.address if endpoint is not None and endpoint.tcp is not None else ""
    return (node.node_id if node.machine is None else node.machine.hostname), address


def count_machines(view: View, nodes: Iterable[Node]) -> int:
    """The number of machines on which these nodes lend, up to `DEFAULT_REPLICAS`."""
    machines = set()
    for node in nodes:
        if node.lend_bytes > 0 and node.incarnation is not None and not node.drained:
            machines.add(machine_of(view, node))
            if len(machines) == DEFAULT_REPLICAS:
                break
    return len(machines)


def default_replicas(view: View) -> int:
    """The number that regions with the default have, or are about to get."""
    return count_machines(view, view.nodes.values()) or 1


def due_replicas(view: View, region: Region) -> int:
    """The number that a region should keep now. An offline machine counts, so its absence shows as a lack."""
    if not region.has_default_replicas:
        return region.replicas_wanted
    return count_machines(view, view.nodes.values()) or region.replicas_wanted
