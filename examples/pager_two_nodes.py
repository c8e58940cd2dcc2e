"""Use the low-level pager API: one node faults in a page that another node owns.

    weft up  &&  python examples/pager_two_nodes.py

Both nodes run in one process for brevity. Normally each runs on its own machine.
"""

import mmap
from contextlib import suppress

import weft
from weft.errors import ClusterExists

PAGE, PAGES = 4096, 16

# Only a bare `weft coordinator` needs this, because it has no cluster yet.
with weft.Client() as client, suppress(ClusterExists):
    client.found_cluster(name="weft")

here, there = (mmap.mmap(-1, PAGE * PAGES) for _ in range(2))
with (
    weft.start_pager(there, PAGE * PAGES, node_id=1, total_nodes=2),
    weft.start_pager(here, PAGE * PAGES, node_id=0, total_nodes=2) as reader,
):
    there[3 * PAGE : 3 * PAGE + 5] = b"hello"  # Node 1 writes to page 3 first, so it owns it.
    print(bytes(here[3 * PAGE : 3 * PAGE + 5]).decode(), "from page 3 of node 1")

    stats = reader.stats()
    print(f"{stats.remote_faults} remote fault, {stats.median_latency_us} us")
    print("page 3 belongs to", reader.get_owner(3))
