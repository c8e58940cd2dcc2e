"""An open object returns the right bytes, and asks only for parts that a node serves."""

import random

from weft.client.objects.object_reader import ObjectReader, StoredFile
from weft.dataplane.object_messages import READ_BYTES_MAX
from weft.model.object import BLOCK_BYTES, CHUNK_BYTES

CONTENT = random.Random(1).randbytes(2 * CHUNK_BYTES + 3 * READ_BYTES_MAX + 7)


def open_content(fetched: list[range]) -> StoredFile:
    def fetch(part: range) -> bytes:
        chunk_stop = min(len(CONTENT), (part.start // CHUNK_BYTES + 1) * CHUNK_BYTES)
        assert part.start % BLOCK_BYTES == 0
        assert part.stop == chunk_stop or (part.stop < chunk_stop and part.stop % BLOCK_BYTES == 0)
        assert len(part) <= READ_BYTES_MAX or (part.start % CHUNK_BYTES, part.stop) == (0, chunk_stop)
        fetched.append(part)
        return CONTENT[part.start : part.stop]

    return StoredFile(ObjectReader("name", len(CONTENT), fetch))


def test_reads_of_any_size_return_their_bytes() -> None:
    chance = random.Random(2)
    with open_content([]) as file:
        for _ in range(200):
            offset, size_bytes = chance.randrange(len(CONTENT) + 100), chance.randrange(1 << chance.randrange(26))
            file.seek(offset)
            assert file.read(size_bytes) == CONTENT[offset : offset + size_bytes]
        file.seek(5)
        assert file.read() == CONTENT[5:]


def test_scan_in_small_reads_grows_to_whole_chunks() -> None:
    fetched: list[range] = []
    with open_content(fetched) as file:
        while file.read(4_096):
            pass
    assert sum(map(len, fetched)) == len(CONTENT)
    assert len(fetched) < 50
    assert fetched[-1] == range(2 * CHUNK_BYTES, len(CONTENT))
