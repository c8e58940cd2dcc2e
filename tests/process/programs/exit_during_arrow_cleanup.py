"""Exits while one of Arrow's threads is still releasing a cached file, as happens on a busy machine."""

import sys
import threading
import time

import pyarrow.dataset

from weft.client.datasets.filesystem import CachedFile, WeftCacheFileSystem

releasing = threading.Event()


def release_slowly(_: CachedFile) -> None:
    if threading.get_ident() != threading.main_thread().ident and not releasing.is_set():
        releasing.set()
        ends_s = time.monotonic() + 0.3
        while time.monotonic() < ends_s:
            time.sleep(0.001)


dataset = pyarrow.dataset.dataset(sys.argv[1], filesystem=WeftCacheFileSystem())
CachedFile.__del__ = release_slowly
while not releasing.wait(0.02):
    assert dataset.to_table().num_rows == 2
