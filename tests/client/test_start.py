"""Programs, commands and servers do not import what they rarely need."""

import subprocess
import sys

import pytest

LARGE_LIBRARIES = {"asyncio", "httpcore", "importlib.metadata", "nacl", "numpy", "statistics"}
KINDS_OF_DATA = {
    "weft.client.arrays",
    "weft.client.cache",
    "weft.client.objects",
    "weft.client.pager",
    "weft.client.sharing",
    "weft.client.transfers",
}
PARTS_OF_SERVERS = {"weft.api.server", "weft.config.layers", "weft.dataplane.lender", "weft.ledger"}
UNUSED_BY_CLIENTS = LARGE_LIBRARIES | KINDS_OF_DATA | PARTS_OF_SERVERS


def modules_after(program: str) -> set[str]:
    """The modules that a new process has at the end of this program."""
    report = "import atexit, sys; atexit.register(lambda: print(*sys.modules))"
    command = [sys.executable, "-c", f"{report}; {program}"]
    return set(subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout.split())


@pytest.mark.parametrize(
    ("module", "unused"),
    [
        ("weft.client.cluster", UNUSED_BY_CLIENTS | {"click", "rich"}),
        ("weft.cli.run", UNUSED_BY_CLIENTS | {"rich", "weft.jobs.swap.launch"}),
        ("weft.cli.status", UNUSED_BY_CLIENTS),
        ("weft.agent.__main__", KINDS_OF_DATA | {"numpy", "rich", "weft.client.cluster"}),
        ("weft.dataplane.encryption", {"weft.dataplane.endpoint", "weft.dataplane.lender"}),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_module_imports_only_what_it_needs(module: str, unused: set[str]) -> None:
    imported = modules_after(f"import {module}")

    assert module in imported
    assert imported & unused == set()
