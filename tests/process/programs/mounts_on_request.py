"""Replaces its mount for each line of input. Unlike `weft mount`, it starts only once, and accepts any TTL."""

import json
import sys
from contextlib import ExitStack
from functools import cache

from weft.client.datasets import source
from weft.frontends.mount import mount_source, mounting, sources

source._SETTLED_NS = int(sys.argv[1])
# Threads and connections would take most of the time of a seed.
mounting._THREADS, sources.connect = 2, cache(sources.connect)
with ExitStack() as stack:
    for line in sys.stdin:
        stack.close()
        if request := json.loads(line):
            url, folder, ttl_s, immutable = request
            dataset, root = sources.open_dataset(url, None, "datasets", ttl_s, immutable)
            stack.enter_context(mount_source(dataset, root, folder))
        print("ready")
