"""The ports that tests and benchmarks give their servers."""

import subprocess
import sys
from pathlib import Path

from harness.ports import free_port

ROOT = Path(__file__).parents[1]


def count_descriptors():
    return len(list(Path("/proc/self/fd").iterdir()))


def test_ports_differ_and_take_few_descriptors():
    before = count_descriptors()
    assert len({free_port() for _ in range(100)}) == 100
    assert count_descriptors() - before <= 10


def test_other_process_and_its_fork_get_other_ports():
    own = free_port()
    program = """
import os
from harness.ports import free_port
os.write(1, b"%d " % free_port())
is_parent = os.fork()
os.write(1, b"%d " % free_port())
if is_parent:
    os.wait()
"""
    printed = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, check=True).stdout
    assert len({own, *map(int, printed.split())}) == 4
