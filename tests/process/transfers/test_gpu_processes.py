"""Transfers between two processes with GPU or host memory, on a double of the GPU driver where there is no GPU."""

import hashlib
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from harness.gpu.driver import Driver, GpuArray
from weft.dataplane.endpoint import Advert, Endpoint

SECRET = b"the secret of these tests"
KINDS = [("gpu", "gpu"), ("gpu", "cpu"), ("cpu", "gpu")]
GIB = 1 << 30
pytestmark = pytest.mark.process


@contextmanager
def owner(kind: str, size: int) -> Iterator["subprocess.Popen[str]"]:
    command = [sys.executable, "-m", "harness.gpu.owner", kind, str(size)]
    root = Path(__file__).parents[3]
    with subprocess.Popen(command, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            assert process.stdin is not None
            process.stdin.close()
            process.wait(30)
    assert process.returncode == 0


def hash_of(memory: Any) -> str:
    return hashlib.blake2b(bytes(memory)).hexdigest()


def check_transfers(driver: Driver, theirs: str, ours: str, size: int) -> None:
    def memory(content: bytes | int) -> Any:
        return GpuArray(driver, content) if ours == "gpu" else bytearray(content)

    with owner(theirs, size) as process, Endpoint.listen(secret=SECRET, name="other") as endpoint:
        assert process.stdin is not None
        assert process.stdout is not None

        def ask(question: str) -> str:
            process.stdin.write(f"{question}\n")  # type: ignore[union-attr]
            process.stdin.flush()  # type: ignore[union-attr]
            return process.stdout.readline().strip()  # type: ignore[union-attr]

        greeting = json.loads(process.stdout.readline())
        peer, advert = endpoint.connect(bytes.fromhex(greeting["metadata"])), Advert(bytes.fromhex(greeting["advert"]))
        into = memory(size)
        assert peer.read_now(advert, into) == size
        assert hash_of(into) == ask("hash")
        changed = np.random.default_rng(size + 1).integers(0, 256, size, np.uint8).tobytes()
        source = memory(changed)
        assert peer.write(advert, source).wait() == size
        assert ask("hash") == hash_of(changed)
        received = peer.recv(into)
        assert ask("send") == hash_of(changed)
        assert received.wait() == size
        assert hash_of(into) == hash_of(changed)
        sent = peer.send(memory(bytes(size)))
        assert ask("receive") == hash_of(bytes(size))
        sent.wait()


@pytest.mark.parametrize(("theirs", "ours"), KINDS)
def test_processes_transfer_gpu_memory(driver: Driver, theirs: str, ours: str) -> None:
    check_transfers(driver, theirs, ours, 8)
    check_transfers(driver, theirs, ours, (10 << 20) + 1)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("theirs", "ours"), KINDS)
def test_processes_transfer_gibibyte_of_gpu_memory(driver: Driver, theirs: str, ours: str) -> None:
    check_transfers(driver, theirs, ours, GIB)
