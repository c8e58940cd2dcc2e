"""A mounted file's running hash is that of its content, or unknown."""

import hashlib
import os
import random
import stat

from weft.frontends.mount.open_files import Edit, SharedFile
from weft.model.object_name import FileAttributes


def test_known_hash_is_right_after_any_writes_and_truncations() -> None:
    chance, known = random.Random(1), []
    file = SharedFile("path", FileAttributes(mode=stat.S_IFREG, modified_ns=0))
    for _ in range(200):
        offset = chance.choice([0, chance.randrange(file.size_bytes + 100), *[file.size_bytes] * 4])
        if chance.random() < 0.3:
            file.set_size(offset, Edit.MODIFIED)
        else:
            file.write(offset, chance.randbytes(chance.choice([1, 1_000, 1_100_000])), Edit.MODIFIED)
        if chance.random() < 0.5:
            known.append(file.known_hash)
            assert known[-1] in (None, hashlib.sha256(os.pread(file.descriptor, file.size_bytes, 0)).hexdigest())
    file.end()
    assert None in known
    assert len(set(known)) > 10
