"""Makes a cluster too large for its nodes to follow all endpoints."""

import weft
from weft.api.heartbeat import ALL_ENDPOINTS_MAX
from weft.api.nodes import NodeBody


def enlarge(cluster: weft.Cluster, port: int) -> None:
    """Register nodes that lend nothing and send no heartbeats. All name this loopback port as their endpoint."""
    for name in (f"idle{number}" for number in range(ALL_ENDPOINTS_MAX + 1)):
        body = NodeBody(node_id=name, hostname=name, ip_address="127.0.0.1", cpu_count=1, memory_mb=1, status="active")
        cluster.ask(cluster.coordinator.join(body))
        cluster.ask(cluster.coordinator.publish_endpoint(name, "127.0.0.1", port, None))
