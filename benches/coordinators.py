"""The settings, journal folder and token of the coordinators that benchmarks measure."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.load import TOKEN
from harness.servers import Coordinator, Server

CLOUD = {"ORCHESTRATORD_CLOUD_PROFILE": "true", "LLORCH_API_TOKEN": TOKEN}
_HEADERS = {"content-type": "application/json", "authorization": f"Bearer {TOKEN}"}


@contextmanager
def coordinator(*flags: str, **settings: str) -> Iterator[Server]:
    """Runs a coordinator with an empty journal."""
    with tempfile.TemporaryDirectory(dir=bench_folder()) as name, Coordinator(Path(name), *flags, **settings) as server:
        yield server


def post(server: Server, path: str, body: bytes) -> None:
    """Sends a request that must succeed."""
    server.client.post(path, content=body, headers=_HEADERS).raise_for_status()


def bench_folder() -> str:
    """Where journals are kept while they are measured."""
    return os.environ.get("WEFT_BENCH_DIR", tempfile.gettempdir())
