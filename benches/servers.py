"""Starts the HTTP servers that benchmarks measure, and reads their CPU time."""

import http.client
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from benches.load import TOKEN

CLOUD = {"ORCHESTRATORD_CLOUD_PROFILE": "true", "LLORCH_API_TOKEN": TOKEN}


class Server(NamedTuple):
    port: int
    pid: int

    def call(self, method: str, path: str, body: bytes) -> None:
        """Sends a request that must succeed."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=10)
        connection.request(method, path, body, {"content-type": "application/json", "authorization": f"Bearer {TOKEN}"})
        answer = connection.getresponse()
        assert answer.status in (200, 201), (answer.status, answer.read())
        connection.close()


def cpu_s_of(process: int | str) -> float:
    """The CPU time that a process has used, in user mode and in the kernel. The name before them may have spaces."""
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextmanager
def serving(*command: str, **settings: str) -> Iterator[Server]:
    """Runs a server whose first line ends with its port."""
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, env=os.environ | settings
    ) as process:
        assert process.stdout is not None
        try:
            yield Server(int(process.stdout.readline().rpartition(":")[2]), process.pid)
        finally:
            process.terminate()
            process.wait(timeout=20)


@contextmanager
def coordinator(**settings: str) -> Iterator[Server]:
    """Runs a coordinator, by default with an empty journal and on a free port."""
    with tempfile.TemporaryDirectory(dir=bench_folder()) as folder:
        defaults = {"WEFT_DATA_DIR": folder, "COORDINATOR_PORT": "0"}
        with serving(sys.executable, "-m", "weft.coordinator", **defaults | settings) as server:
            yield server


def bench_folder() -> str:
    """Where journals are kept while they are measured."""
    return os.environ.get("WEFT_BENCH_DIR", tempfile.gettempdir())
