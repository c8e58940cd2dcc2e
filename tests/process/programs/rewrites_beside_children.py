"""Arguments: MIB CHILDREN. The parent rewrites its memory while forked children verify their snapshots."""

import os
import random
import sys
import warnings

# The pager's threads make Python warn.
warnings.filterwarnings("ignore", "This process .* is multi-threaded")
MIB = 1 << 20
mibs, children = map(int, sys.argv[1:])
noise = random.Random(1).randbytes(2 * MIB)


def content(index, version):
    return noise[index + version :][:MIB]


def has(version):
    return all(piece == content(index, version) for index, piece in enumerate(data))


data = [bytearray(content(index, 0)) for index in range(mibs)]
rewritten, announce = os.pipe()
for _ in range(children):
    if os.fork() == 0:
        os.close(announce)
        os._exit(0 if has(0) and os.read(rewritten, 1) == b"" else 1)
for index, piece in enumerate(data):
    piece[:] = content(index, 1)
os.close(announce)
assert [os.wait()[1] for _ in range(children)] == [0] * children
assert has(1)
