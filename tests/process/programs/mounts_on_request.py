"""Replaces its mount for each line of input. Unlike `weft mount`, it starts only once, and accepts any TTL."""

import json
import sys
from contextlib import ExitStack
from functools import cache

from weft.cli import datasets
from weft.client.datasets import source
from weft.frontends.mount import mount_source, mounting

source._SETTLED_NS = int(sys.argv[1])
# Threads and connections would take most of the time of a seed.
mounting._THREADS, datasets.connect = 2, cache(datasets.connect)
with ExitStack() as stack:
    for line in sys.stdin:
        stack.close()
        if request := json.loads(line):
            url, folder, ttl_s, immutable = request
            dataset, root = datasets.open_dataset(url, None, "datasets", ttl_s, immutable)
            stack.enter_context(mount_source(dataset, root, folder))
        print("ready")
