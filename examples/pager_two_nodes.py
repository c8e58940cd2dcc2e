"""Use the low-level pager API: one node faults in a page that another node owns.

    weft coordinator &  python examples/pager_two_nodes.py

Both nodes run in one process for brevity. Normally each runs on its own machine.
"""

import ctypes
import mmap

import httpx

import weft

PAGE, PAGES = 4096, 16
URL = weft.connect().url


def fresh_memory() -> tuple[mmap.mmap, int]:
    """Return a new anonymous mapping and its address."""
    memory = mmap.mmap(-1, PAGE * PAGES, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    return memory, ctypes.addressof(ctypes.c_char.from_buffer(memory))


nodes = [
    {"node_id": node, "hostname": f"node{node}", "ip_address": "127.0.0.1", "cpu_count": 1, "memory_mb": 1}
    for node in (0, 1)
]
httpx.post(f"{URL}/cluster", json={"name": "example", "nodes": nodes}, trust_env=False).raise_for_status()

here, here_base = fresh_memory()
there, there_base = fresh_memory()
with (
    weft.start_pager(there_base, PAGE * PAGES, 1, 2, URL) as owner,
    weft.start_pager(here_base, PAGE * PAGES, 0, 2, URL) as borrower,
):
    there[3 * PAGE : 3 * PAGE + 5] = b"hello"  # Node 1 touches page 3 first, so it owns it.
    borrower.set_owner(3, weft.Remote(1))
    print(bytes(here[3 * PAGE : 3 * PAGE + 5]).decode(), "from page 3 of node 1")

    stats = borrower.stats()
    print(f"{stats.remote_faults} remote fault, {stats.median_latency_us} us")
    print("page 3 belongs to", borrower.get_owner(3))
