"""Starts the demo's coordinator and nodes, and waits until each is ready."""

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from types import MappingProxyType

from msgspec import Struct

from weft.cli.demo.crew import Child, Crew
from weft.cli.failure import CommandFailed
from weft.client import Client, CommitteeInfo
from weft.model.errors import CommitteeNotFound

COORDINATOR = "WEFT_COORDINATOR"
OWN_SETTINGS = frozenset(
    {
        COORDINATOR,
        "COORDINATOR_HOST",
        "COORDINATOR_PORT",
        "DA_AUTH_TOKEN",
        "DA_NAMESPACE",
        "DA_NETWORK",
        "DA_RETRY_COUNT",
        "DA_RETRY_DELAY_MS",
        "DA_RPC_URL",
        "DA_TIMEOUT_MS",
        "EMERGENCY_DA_URL",
        "ENABLE_FALLBACK",
        "FALLBACK_DA_TYPE",
        "LLORCH_API_TOKEN",
        "LLORCH_API_TOKEN_FILE",
        "ORCHD_ADDR",
        "ORCHESTRATORD_CLOUD_PROFILE",
        "ORCHESTRATORD_NODE_TIMEOUT_MS",
        "ORCHESTRATORD_URL",
        "POOL_MANAGERD_CLOUD_PROFILE",
        "POOL_MANAGERD_NODE_ID",
        "QUORUM_SIGNATURE_TIMEOUT_MS",
        "QUORUM_THRESHOLD",
        "QUORUM_VALIDATORS",
        "RECONCILE_BATCH_SIZE",
        "RECONCILE_MAX_RETRIES",
        "RECONCILE_PARALLEL",
        "RECONCILE_RETRY_DELAY_MS",
        "USE_MOCK_DA",
        "WEFT_ACK",
        "WEFT_ADVERTISE",
        "WEFT_CHAIN",
        "WEFT_CLUSTER",
        "WEFT_DATA_DIR",
        "WEFT_DA_AUTH_HEADER",
        "WEFT_DA_AUTO_RECONCILE",
        "WEFT_DA_CHECK_INTERVAL_MS",
        "WEFT_DA_FAILURE_THRESHOLD",
        "WEFT_DA_GAS_PRICE",
        "WEFT_DA_RECOVERY_THRESHOLD",
        "WEFT_EMERGENCY_DA_TOKEN",
        "WEFT_ENCRYPTION",
        "WEFT_JOURNAL",
        "WEFT_PEERS",
        "WEFT_QUORUM_TOKEN",
        "WEFT_RECEIPT_THRESHOLD",
        "WEFT_REPLICAS",
        "WEFT_SECRET",
        "WEFT_SECRET_FILE",
        "WEFT_SECRET_SOCKET",
        "WEFT_TLS_CA",
        "WEFT_TLS_CERT",
        "WEFT_TLS_KEY",
        "WEFT_TOKENS",
    }
)
"""Variables that a user may have set for a real cluster. No demo may reach that, its journal or its layers."""
# How long a process may take to be ready: starting Python, opening a journal, binding a port.
_START_S = 15.0
_COMMITTEE_S = 20.0


class DemoNode(Struct, frozen=True, kw_only=True):
    """A node's process, the line it printed when it was ready, and its port."""

    name: str
    child: Child
    line: str
    port: int


def start_coordinator(crew: Crew, settings: Mapping[str, str] = MappingProxyType({}), host: str = "127.0.0.1") -> str:
    """Start a coordinator on a free port and return its URL."""
    child = crew.start(
        "coordinator",
        *("-m", "weft.coordinator", "--host", host, "--port", "0", "--data-dir", str(crew.folder)),
        environment=settings,
    )
    line = child.line_with("listening on http://", _START_S)
    match = re.search(r"http://\S+:\d+", line)
    if match is None:
        raise CommandFailed(f"the coordinator did not print its address: {line}")
    return match[0]


def start_node(
    crew: Crew,
    name: str,
    url: str,
    lend_bytes: int,
    *,
    port: int | None = None,
    host: str | None = None,
    drain_ms: int = 0,
    environment: Mapping[str, str] = MappingProxyType({}),
) -> DemoNode:
    """Start a node and wait until it lends memory. Unless `drain_ms` is set, it ends without moving its extents."""
    address = (*crew.ports.flags(port), *(("--host", host) if host else ()))
    # Uses a temporary store, not the one that a node of this name may have on this machine.
    own = ("--objects", str(crew.folder / "objects" / name))
    flags = ("--name", name, "--lend", str(lend_bytes), "--coordinator", url, "--drain-ms", str(drain_ms))
    child = crew.start(name, "-m", "weft.agent", *flags, *own, *address, environment=environment)
    line = child.line_with(f"weft node {name} lending", _START_S)
    return DemoNode(name=name, child=child, line=line, port=int(line.rpartition(":")[2]))


def wait_for_committee(client: Client) -> CommitteeInfo | None:
    """The committee that coordinators form after their start; None if they form none in time."""
    ends_s = time.monotonic() + _COMMITTEE_S
    while time.monotonic() < ends_s:
        with suppress(CommitteeNotFound):
            return client.show_committee()
        time.sleep(0.05)
    return None
