"""Register and discover node endpoints: TCP only, an upgrade to RDMA, and a mixed cluster.

    weft up  &&  python examples/endpoint_exchange.py

Clients in other languages use the HTTP routes in the comments. `cluster.join` and `weft node` register automatically.
"""

from collections.abc import Mapping
from contextlib import ExitStack, suppress
from itertools import combinations
from typing import Any

import weft
from weft.errors import ClusterExists

# These addresses are reserved for documentation, so they belong to no real machine.
NODES = {0: "192.0.2.10", 1: "192.0.2.11", 2: "192.0.2.12"}


def transport_between(endpoints: Mapping[str, Any], one: str, other: str) -> str:
    """Return RDMA if both nodes registered it, and TCP otherwise."""
    both = {endpoints[node].transport_type for node in (one, other)}
    return "rdma" if both == {"rdma"} else "tcp"


with weft.Client() as client, ExitStack() as cleanup:
    # POST /cluster, unless a node has done that.
    with suppress(ClusterExists):
        client.found_cluster(name="weft")

    # POST /nodes and POST /nodes/{id}/endpoint from each node, and DELETE /nodes/{id} at the end.
    for node, address in NODES.items():
        client.register_node(node_id=node, hostname=f"node{node}", ip_address=address, cpu_count=8, memory_mb=16384)
        cleanup.callback(client.remove_node, node)
        client.register_endpoint(node_id=node, transport_type="tcp", tcp_addr=address, tcp_port=50051)

    # GET /nodes/1/endpoint: how node 0 finds node 1.
    found = client.show_endpoint(node_id=1)
    print(f"node 1 is at {found.tcp_addr}:{found.tcp_port} by {found.transport_type}")

    # Upgrade nodes 0 and 1 to RDMA without downtime. TCP remains for the handshake and as a fallback.
    for node in (0, 1):
        gid = f"fe80::{node + 1}"
        client.register_endpoint(
            node_id=node, transport_type="rdma", rdma_qpn=100 + node, rdma_lid=1, rdma_gid=gid, rdma_psn=7
        )
    found = client.show_endpoint(node_id=1)
    print(f"node 1 prefers {found.transport_type}, and is still at {found.tcp_addr}:{found.tcp_port}")

    # GET /endpoints: node 2 has no RDMA NIC, so the cluster is mixed.
    endpoints = client.list_endpoints().endpoints
    for one, other in combinations(map(str, NODES), 2):
        print(f"nodes {one} and {other}: {transport_between(endpoints, one, other)}")
