"""The ports of demos that run at the same time."""

import os
import socket

import pytest

from weft.cli.demo.ports import BLOCK_PORTS, PortBlock
from weft.runtime.command_failed import CommandFailed

# Another range for each process that runs these tests, below the ports of outgoing connections.
LOWEST = 1_025 + os.getpid() % 600 * 30
HIGHEST = LOWEST + 2 * BLOCK_PORTS - 1


def test_simultaneous_demos_use_different_ports() -> None:
    first, second = PortBlock(LOWEST, HIGHEST), PortBlock(LOWEST, HIGHEST)
    try:
        assert (first.first, first.last) == (LOWEST + BLOCK_PORTS, HIGHEST)
        assert (second.first, second.last) == (LOWEST, LOWEST + BLOCK_PORTS - 1)
        with pytest.raises(CommandFailed, match=f"from {LOWEST} to {HIGHEST}; stop one"):
            PortBlock(LOWEST, HIGHEST)
    finally:
        first.close()
        second.close()


def test_ports_of_ended_demo_are_reused() -> None:
    PortBlock(LOWEST, HIGHEST).close()
    block = PortBlock(LOWEST, HIGHEST)
    try:
        assert block.last == HIGHEST
        assert block.flags() == ("--port-first", str(LOWEST + BLOCK_PORTS), "--port-last", str(HIGHEST))
        assert block.flags(LOWEST + 3) == ("--port-first", str(LOWEST + 3), "--port-last", str(LOWEST + 3))
    finally:
        block.close()


def test_ports_of_other_programs_are_skipped() -> None:
    with socket.create_server(("127.0.0.1", HIGHEST - 2)):
        block = PortBlock(LOWEST, HIGHEST)
    block.close()
    assert block.first == LOWEST
