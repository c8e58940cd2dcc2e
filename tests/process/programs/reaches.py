"""Puts and gets an object, writes and reads a region, and prints its log and what went by RDMA."""

import json
import logging
import secrets
import sys

import weft
from weft.dataplane.endpoint import Endpoint
from weft.dataplane.rdma import report_rdma

logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="log %(name)s %(message)s")

with weft.connect() as cluster:
    content = secrets.token_bytes(3 << 20)
    assert cluster.get(cluster.put(content, replicas=1)) == content
    endpoint: Endpoint = cluster.caller()
    assert endpoint.address[1] == 0, "the endpoint listens on a port"
    for _ in range(2):
        with cluster.region("reached", size="4MiB").attach("exclusive") as memory:
            memory.write(0, content)
            memory.flush()
    with cluster.region("reached").attach("exclusive") as memory:
        assert memory.read(0, len(content)) == content
        near = memory.stats().counters.get("near_read_bytes", 0)
print("reached", json.dumps({**(report_rdma() or {}), "near_read_bytes": near}), flush=True)
