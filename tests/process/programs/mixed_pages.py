"""Reads 48 MiB at random. Every fourth page is incompressible, and the others shrink to a third."""

import mmap
import random

PAGE, COUNT = mmap.PAGESIZE, 12_288

random.seed(0)
memory, first_bytes = mmap.mmap(-1, COUNT * PAGE, mmap.MAP_PRIVATE), []
for page in range(COUNT):
    content = random.randbytes(PAGE) if page % 4 == 0 else (4 * random.randbytes(PAGE // 3))[:PAGE]
    memory.write(content)
    first_bytes.append(content[0])
pages = random.choices(range(COUNT), k=100_000)
print("right" if all(memory[page * PAGE] == first_bytes[page] for page in pages) else "wrong")
