"""One node of a pager: registers 1024 pages, fills its own, and reads those of its peer, as lines of input say.

own FIRST COUNT           fill pages from FIRST on with this node's mark
remote PAGE NODE          set the owner of a page to a node
read PAGE                 print the page's first and last byte
sum FIRST COUNT NODE      read pages of a node, and print the sum of their first bytes and how many came by RDMA
stats                     print local and remote faults
peers N                   print `peers` once N peers are registered
"""

import mmap
import sys
import time

import weft
from weft.dataplane.rdma import report_rdma

PAGE, PAGES = 4096, 1024
node_id, total_nodes, url = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
memory = mmap.mmap(-1, PAGE * PAGES, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
with weft.start_pager(memory, PAGE * PAGES, node_id, total_nodes, url) as pager:
    print(f"pager {node_id} up", flush=True)
    for line in sys.stdin:
        verb, *rest = line.split()
        numbers = [int(number) for number in rest]
        if verb == "own":
            first, count = numbers
            for page in range(first, first + count):
                memory[page * PAGE : (page + 1) * PAGE] = bytes([100 + node_id]) * PAGE
            print("owned", pager.get_owner(first), flush=True)
        elif verb == "remote":
            pager.set_owner(numbers[0], weft.Remote(numbers[1]))
            print("remote", pager.get_owner(numbers[0]), flush=True)
        elif verb == "read":
            start = numbers[0] * PAGE
            print("bytes", memory[start], memory[start + PAGE - 1], flush=True)
        elif verb == "sum":
            first, count, owner = numbers
            for page in range(first, first + count):
                pager.set_owner(page, weft.Remote(owner))
            total = sum(memory[page * PAGE] for page in range(first, first + count))
            print("sum", total, (report_rdma() or {"read_bytes": 0})["read_bytes"] // PAGE, flush=True)
        elif verb == "stats":
            stats = pager.stats()
            print("stats", stats.local_faults, stats.remote_faults, stats.remote_miss_ratio, flush=True)
        elif verb == "peers":
            ends_s = time.monotonic() + 20
            while len(pager.peers) < numbers[0] and time.monotonic() < ends_s:
                time.sleep(0.02)
            print("peers", pager.peers, flush=True)
        elif verb == "stop":
            break
print("stopped", flush=True)
