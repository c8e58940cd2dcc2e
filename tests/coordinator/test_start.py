"""What a coordinator loads when it starts, and how long it takes."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path

import pytest

from harness.core import CoreHarness, append_all, register_node
from tests.api_client import running_coordinator
from weft.ledger.journal import SqliteJournal
from weft.model.commands import DrainNode, ResumeNode
from weft.model.ids import NodeId

PROGRAM = """
import os, sys
import weft.coordinator.__main__
from pathlib import Path
from weft.config.layers import read_layer_settings
from weft.ledger.availability.layers_from_settings import open_layers
from weft.model.keyring import Keyring
from weft.ledger.publisher_key import PublisherKey
key = PublisherKey(Keyring((b"s" * 32,)))
layers = open_layers(read_layer_settings(dict(pair.split("=") for pair in sys.argv[1:])), None, None, key, Path("."))
print(len(layers), "httpx" in sys.modules)
from weft.runtime.http import HttpxHttp
HttpxHttp()._pool_of("http://a:1")
assert "httpx" in sys.modules, "the first request no longer imports httpx, so this test watches the wrong module"
"""


@pytest.mark.parametrize(
    ("env", "output"),
    [
        ((), "0 False"),
        (("USE_MOCK_DA=true",), "1 False"),
        (
            ("USE_MOCK_DA=true", "ENABLE_FALLBACK=true", "FALLBACK_DA_TYPE=emergency", "EMERGENCY_DA_URL=http://a:1"),
            "2 False",
        ),
    ],
)
def test_http_client_is_not_imported_before_a_request(env: tuple[str, ...], output: str) -> None:
    ran = subprocess.run([sys.executable, "-c", PROGRAM, *env], capture_output=True, text=True, timeout=60, check=False)
    assert (ran.returncode, ran.stdout.strip()) == (0, output), ran.stderr


EVENTS = 100_000
RESTART_S_MAX = 2.0


def test_hundred_thousand_events_replay_in_two_seconds(tmp_path: Path) -> None:
    # Nodes are drained and resumed, a thousand events per batch, as a busy coordinator writes them.
    names = [f"n{number}" for number in range(500)]
    core = CoreHarness.with_cluster()
    core.execute_batch(*(register_node(name) for name in names))
    turn = 0
    while (core.state.publishers.get("test") or 0) < EVENTS:
        command = (DrainNode, ResumeNode)[turn % 2]
        core.execute_batch(*(command(node_id=NodeId(name)) for name in names))
        turn += 1

    async def scenario() -> float:
        journal = SqliteJournal(tmp_path)
        await append_all(journal, core.log)
        await journal.close()
        began_s = time.process_time()
        async with running_coordinator(SqliteJournal(tmp_path)) as client:
            took_s = time.process_time() - began_s
            assert client.coordinator.writer.state.marks.sequence >= EVENTS
        return took_s

    # Processor time, because the machine does other work while tests run.
    assert asyncio.run(scenario()) < RESTART_S_MAX
