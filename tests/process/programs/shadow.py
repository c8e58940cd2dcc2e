"""Works on a region and on a copy of it in ordinary memory, and compares: REGION SEED EVICTIONS LOCAL FOLDER.

Two threads write, read, walk, send without copies, read and write files past the kernel's cache, fork and flush. Each
has its own half of the region, so that the copy says exactly what belongs there. The program ends when so many pages
have left local memory, and prints the number of wrong words.
"""

import mmap
import os
import random
import socket
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

import weft

Words = NDArray[np.uint64]
PAGE_WORDS: Final = 512
SO_ZEROCOPY: Final = 60
MSG_ZEROCOPY: Final = 0x4000000


class Worker:
    """One thread's half of the region, with the copy."""

    def __init__(self, memory: weft.Attachment, words: Words, seed: int, file: Path) -> None:
        self._memory, self._words, self._copy = memory, words, np.zeros_like(words)
        self._random, self._numbers = random.Random(seed), np.random.default_rng(seed)
        self._file = file
        self.wrong = 0
        self.steps: dict[str, int] = {}

    def run(self, is_over: Callable[[], bool]) -> None:
        actions = [
            self.write,
            self.write,
            self.change,
            self.read,
            self.walk,
            self.send,
            self.file,
            self.fork,
            self.flush,
        ]
        while not is_over():
            action = self._random.choice(actions)
            action()
            self.steps[action.__name__] = self.steps.get(action.__name__, 0) + 1
        self._compare(slice(None))

    def _part(self, pages_max: int) -> slice:
        pages = len(self._words) // PAGE_WORDS
        count = self._random.randint(1, pages_max)
        first = self._random.randrange(pages - count)
        return slice(first * PAGE_WORDS, (first + count) * PAGE_WORDS)

    def _compare(self, part: slice) -> None:
        step = 1 << 16
        for start in range(part.start or 0, part.stop or len(self._words), step):
            piece = slice(start, min(start + step, part.stop or len(self._words)))
            self.wrong += int((self._words[piece] != self._copy[piece]).sum())

    def write(self) -> None:
        """Writes new content to whole pages, which compresses well, a little or not at all."""
        part = self._part(512)
        content = self._numbers.integers(1, 1 << 62, part.stop - part.start, dtype=np.uint64)
        content.reshape(-1, PAGE_WORDS)[:, self._random.choice((16, 100, 250, PAGE_WORDS)) :] = content[0]
        self._words[part] = self._copy[part] = content

    def change(self) -> None:
        """Changes single words, all over the region."""
        positions = self._numbers.integers(0, len(self._words), 300)
        self._words[positions] = self._copy[positions] = self._numbers.integers(1, 1 << 62, 300, dtype=np.uint64)

    def read(self) -> None:
        """Compares a part."""
        self._compare(self._part(1024))

    def walk(self) -> None:
        """Reads everything in order."""
        self._compare(slice(None))

    def send(self) -> None:
        """Sends pages without a copy, goes on working, and only then receives them."""
        part = self._part(256)
        with socket.create_server(("127.0.0.1", 0)) as server:
            sender = socket.create_connection(server.getsockname())
            receiver, _ = server.accept()
        with sender, receiver:
            sender.setsockopt(socket.SOL_SOCKET, SO_ZEROCOPY, 1)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 << 20)
            sender.setblocking(False)
            sent = sender.send(self._words[part].data.cast("B"), MSG_ZEROCOPY)
            expected = self._copy[part].tobytes()[:sent]
            self.walk()
            received = bytearray()
            while len(received) < sent:
                received += receiver.recv(sent - len(received))
        self.wrong += (
            sum(left != right for left, right in zip(received, expected, strict=True)) if (received != expected) else 0
        )

    def file(self) -> None:
        """Writes pages to a file and reads them into others, directly between the disk and the region."""
        source = self._part(256)
        flags = os.O_RDWR | os.O_CREAT | os.O_DIRECT
        descriptor = os.open(self._file, flags, 0o600)
        try:
            size = os.pwrite(descriptor, self._words[source].data.cast("B"), 0)
            words = size // 8
            first = self._random.randrange((len(self._words) - words) // PAGE_WORDS) * PAGE_WORDS
            content = self._copy[source][:words].copy()
            target = slice(first, first + words)
            assert os.preadv(descriptor, [self._words[target].data.cast("B")], 0) == size
            self._copy[target] = content
        finally:
            os.close(descriptor)

    def fork(self) -> None:
        """Starts a child that works on memory of its own. Its parent's pages stay where they are."""
        child = os.fork()
        if child == 0:
            with mmap.mmap(-1, 1 << 20) as own:
                own[:] = b"x" * (1 << 20)
            os._exit(0)
        _, status = os.waitpid(child, 0)
        self.wrong += status != 0

    def flush(self) -> None:
        """Flushes everything, also the other thread's half."""
        self._memory.flush()


def main() -> None:
    region, seed, evictions, local, folder = sys.argv[1:]
    with weft.connect() as cluster, cluster.region(region).attach("exclusive", local=local) as memory:
        words = memory.numpy(np.uint64)
        half = len(words) // 2
        workers = [
            Worker(memory, words[start : start + half], int(seed) + start, Path(folder) / f"file-{start}")
            for start in (0, half)
        ]

        def is_over() -> bool:
            return memory.stats().evicted_pages >= int(evictions)

        threads = [threading.Thread(target=worker.run, args=(is_over,)) for worker in workers]
        for thread in threads:
            thread.start()
        print("working", flush=True)
        for thread in threads:
            thread.join()
        steps = ", ".join(f"{name} {sum(each.steps.get(name, 0) for each in workers)}" for name in workers[0].steps)
        stats, wrong = memory.stats(), sum(worker.wrong for worker in workers)
        compressed = f"{stats.counters['pages_compressed']} compressed, {stats.counters['pages_restored']} restored"
        print(f"{stats.evicted_pages} pages left ({compressed}), {wrong} wrong words; {steps}", flush=True)
        del words, workers, threads


if __name__ == "__main__":
    main()
