"""The JVM's heap is paged, and its collectors work when every unpinned page is evicted before each system call."""

import shutil
import subprocess

import pytest

from tests.process.conftest import PROGRAMS
from tests.process.run.test_gate import natively, output_of
from tests.process.run.test_gate import pytestmark as of_gate

pytestmark = [
    *of_gate,
    pytest.mark.long,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("javac") is None, reason="apt-get install default-jdk-headless"),
]


@pytest.mark.parametrize("hidden", ["", "after-6.1"], ids=["move", "copy"])
@pytest.mark.parametrize("collector", ["G1", "Parallel", "Serial"])
def test_collector_gives_the_native_output_in_stress_mode(pool, tmp_path, collector, hidden):
    pool.lend("large", 512)
    subprocess.run(["javac", "-d", tmp_path, PROGRAMS / "Collected.java"], check=True)
    command = ("java", "-Xmx96m", f"-XX:+Use{collector}GC", "-cp", str(tmp_path), "Collected")
    lines = output_of(pool, *command, mode="stress", hidden=hidden, local="48MiB")
    assert [line for line in lines if "was stalled on memory" not in line] == natively(*command)
