"""Write, seal and read a NumPy array in remote memory.

weft up  &&  python examples/remote_array.py
"""

import numpy

import weft

with weft.connect() as cluster:
    region = cluster.region("squares", size="32MiB")

    # One writer at a time. Leaving the block flushes its writes.
    with region.attach("exclusive") as memory:
        squares = memory.numpy("<u8", shape=(1 << 22,))
        squares[:] = numpy.arange(len(squares), dtype="u8") ** 2
        del squares
    region.seal()

    # A sealed region allows any number of readers, on any machine. Pages are fetched on demand.
    with region.attach("read") as memory:
        squares = memory.numpy("<u8")
        print(f"{squares[1234567]} is the square of 1234567")
        print(f"the last ten sum to {squares[-10:].sum()}")
        del squares
        print(f"{memory.stats().remote_faults} remote page faults")

    region.delete()
