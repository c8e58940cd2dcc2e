"""Programs that check their own data until standard input ends: steady_load.py NAME KIND [NUMBER].

Each counts its rounds in the file NAME.rounds. They pause between rounds, so that many can share a small machine.
"""

import itertools
import os
import random
import select
import subprocess
import sys
import zlib
from pathlib import Path

BLOCK = 256 << 10
name, kind, number = sys.argv[1], sys.argv[2], int(sys.argv[3]) if sys.argv[3:] else 0
rng = random.Random(name)


def rounds():
    for count in itertools.count():
        if select.select([sys.stdin], [], [], 0.1)[0]:  # noqa: TID251 - descriptor 0
            return
        yield count
        with Path(f"{name}.rounds").open("a") as file:
            file.write(".")


def job():
    """For `weft run`: reads and rewrites NUMBER MiB, sometimes in a forked child."""
    blocks = [bytearray(rng.randbytes(BLOCK)) for _ in range(number * 4)]
    sums = [zlib.crc32(block) for block in blocks]
    for count in rounds():
        index = rng.randrange(len(blocks))
        if count % 100 == 50:
            if (child := os.fork()) == 0:
                os._exit(zlib.crc32(blocks[index]) != sums[index])
            assert os.waitpid(child, 0)[1] == 0
        assert zlib.crc32(blocks[index]) == sums[index]
        blocks[index][:] = content = rng.randbytes(BLOCK)
        sums[index] = zlib.crc32(content)
    assert [zlib.crc32(block) for block in blocks] == sums


def array():
    """Writes the row NUMBER of the array `shared`."""
    import numpy

    import weft

    shared = weft.connect(outage_timeout=600).array("shared")
    expected = numpy.zeros(shared.shape[1], shared.dtype)
    for count in rounds():
        written, read = (slice(start := rng.randrange(len(expected)), start + 20_000) for _ in range(2))
        shared[number, written] = expected[written] = count
        assert (shared[number, read] == expected[read]).all()
    assert (shared[number] == expected).all()


def mapping():
    """Writes to a mapped region of twice its local limit, and flushes now and then."""
    import weft

    region, expected = weft.connect(outage_timeout=600).region(name, size=64 * BLOCK), bytearray(64 * BLOCK)
    with region.attach("exclusive", local=32 * BLOCK) as memory:
        mapped = memory.numpy("u1")
        for count in rounds():
            part = slice(start := rng.randrange(64) * BLOCK, start + BLOCK)
            assert (mapped[part].tobytes() if count % 2 else memory.read(start, BLOCK)) == expected[part]
            expected[part] = content = rng.randbytes(BLOCK)
            mapped[part] = memoryview(content)
            if count % 20 == 0:
                memory.flush()
        del mapped
    with region.attach("exclusive") as memory:
        assert memory.read(0, len(expected)) == expected


def dataset():
    """Reads files through a mounted dataset cache, past the page cache."""
    contents = {f"{index}.bin": rng.randbytes(BLOCK) for index in range(32)}
    source, mounted = Path("source"), Path("mounted")
    source.mkdir(), mounted.mkdir()
    for file, content in contents.items():
        (source / file).write_bytes(content)
        os.utime(source / file, (1e9, 1e9))
    subprocess.run(["weft", "mount", "--background", "--source", source.absolute(), mounted], check=True)
    try:
        for _ in rounds():
            with (mounted / (file := rng.choice(list(contents)))).open("rb") as opened:
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                assert opened.read() == contents[file]
    finally:
        subprocess.run(["umount", mounted], check=True)


{"job": job, "array": array, "mapping": mapping, "dataset": dataset}[kind]()
