"""The unpack kernel on a real GPU; the tests skip with a reason where there is none."""

from typing import Any

import numpy as np
import pytest

from harness.gpu.launcher import Launcher, bytes_at
from weft._native import UnpackBlock
from weft.model.errors import NotSupported

pytestmark = pytest.mark.hardware


@pytest.fixture(scope="module")
def unpack() -> Launcher:
    try:
        return Launcher()
    except NotSupported as error:
        pytest.skip(str(error))


def pinned(unpack: Launcher, size: int) -> tuple[Any, memoryview]:
    """Allocate memory that CPU and GPU reach by one address."""
    buffer = unpack._pinned.allocate(size, stream=unpack.stream)
    return buffer, bytes_at(int(buffer.handle), size)


@pytest.mark.parametrize("length", [1, 15, 16, 17, 511, 4096, 5000])
def test_gpu_kernel_matches_cpu_unpack(unpack: Launcher, length: int) -> None:
    random = np.random.default_rng(length)
    count, bounce_bytes = 400, 1 << 20
    positions = random.permutation(count)
    fragments = [
        (int(random.integers(0, bounce_bytes - length)), length, 3 + int(position) * (length + 1))
        for position in positions
    ]
    target_bytes = 3 + count * (length + 1)
    block = UnpackBlock.of(fragments, bounce_bytes, target_bytes)
    source, bounce = pinned(unpack, bounce_bytes)
    into, target = pinned(unpack, target_bytes)
    bounce[:] = random.integers(0, 256, bounce_bytes, dtype=np.uint8).tobytes()
    target[:] = b"\xee" * target_bytes
    gathering = unpack.launch([block], int(source.handle), bounce_bytes, int(into.handle), target_bytes)
    gathering.wait(timeout=10)
    expected = bytearray(b"\xee" * target_bytes)
    block.unpack(bounce, expected)
    assert bytes(target) == bytes(expected)
