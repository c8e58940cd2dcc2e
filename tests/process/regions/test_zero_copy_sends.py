"""Pages that the kernel still refers to keep their content when they are evicted."""

import ctypes
import os

import pytest

from tests.process.conftest import MIB, Pool, content_of

pytestmark = pytest.mark.process

MESSAGE_BYTES = 64 << 10


def test_spliced_pages_keep_their_content(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")
    content = content_of(64 * MIB)
    pipes = {offset: os.pipe() for offset in range(0, len(content), 4 * MIB)}
    with pool.cluster.region("sent", size=len(content)).attach("exclusive", local="16MiB") as memory:
        memory.write(0, content)
        array = memory.numpy()
        for offset, (_, writer) in pipes.items():
            message = (ctypes.c_size_t * 2)(array.ctypes.data + offset, MESSAGE_BYTES)
            array[offset : offset + MESSAGE_BYTES].sum()
            ctypes.CDLL(None).vmsplice(writer, message, 1, 0)
            os.close(writer)
        for _ in range(3):
            array.sum()
        del array
    # Without the privilege, a message ends at the first page that was evicted just before the call.
    received = {offset: os.read(reader, MESSAGE_BYTES) for offset, (reader, _) in pipes.items()}
    for reader, _ in pipes.values():
        os.close(reader)
    assert any(received.values())
    assert [offset for offset, message in received.items() if not content.startswith(message, offset)] == []
