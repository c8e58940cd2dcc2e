"""Python programs that fill a cgroup."""

# It fills so many MiB that do not compress, and checks them at the end of its input.
FILL = """
import os, sys
block = os.urandom(1 << 20)
blocks = [bytes([number % 256]) + block for number in range(int(sys.argv[1]))]
print("full", flush=True)
sys.stdin.read()
assert all(one[0] == number % 256 and one.endswith(block) for number, one in enumerate(blocks))
"""
# It is slow enough to be sampled: it waits until the threads of `weft run` have read /proc a few more times.
FILL_UNPAGED = """
import mmap, os, tempfile, time
reads = lambda: int(open(f"/proc/{os.getppid()}/io").read().split()[5])
file = tempfile.TemporaryFile()
file.truncate(400 << 20)
memory = mmap.mmap(file.fileno(), 400 << 20, mmap.MAP_PRIVATE)
for step in range(400):
    memory.write(bytes(1 << 20))
    before = reads()
    while step == 100 and reads() < before + 200:
        time.sleep(0.05)
"""
