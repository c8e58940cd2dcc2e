"""What `weft status` reports about the encryption of lenders that name no protection."""

import msgspec

from weft.api.cluster import ClusterInfo
from weft.cli.protection import describe_protection

MACHINE = {"hostname": "", "ip_address": "", "cpu_count": 1, "memory_mb": 1, "status": "active", "incarnation": None}


def described():
    lender = MACHINE | {"lend_bytes": 1, "free_bytes": 1, "last_beat_ms_ago": 0}
    members = [
        lender | {"node_id": "ada", "protection": "tls"},
        lender | {"node_id": "bob", "has_reported": False},
    ]
    counts = dict.fromkeys(("nodes", "active_nodes", "total_memory_mb", "total_vcpus", "position"), 2)
    names = {"name": "weft", "cluster_id": "", "created_at": "", "vm_running": False}
    cluster = msgspec.convert(counts | names | {"members": members}, ClusterInfo)
    return describe_protection("https://ada:8080", cluster, {})


def test_lender_without_a_heartbeat_is_not_reported_as_unencrypted():
    protection = described()
    assert protection.gaps == []
    assert "all nodes but bob (no heartbeat yet)" in protection.summary
