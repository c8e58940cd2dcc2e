"""The processes of the workload `ledger`. Each keeps its port and its disk when it is killed and restarted.

There are two coordinators on one journal of three NATS servers, four validators, an emergency server, and the test
double of a Celestia node. A process that ends by itself is restarted, for example a coordinator that cannot reach its
journal.
"""

import secrets
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from harness.journal_servers import NatsCluster
from harness.ports import free_port
from harness.processes import Service, environment
from harness.servers import LISTENING
from harness.waiting import wait_until
from tests.chaos.workload import Workload
from weft.testing.celestia import mint_token

COORDINATORS: Final = 2
VALIDATORS: Final = 4
NAMESPACE: Final = "00" * 19 + "6368616f73000000000a"
_AGAIN_S: Final = 0.5
"""Delay before a process that ended by itself is restarted."""


class LedgerCluster:
    """The workload owns the processes, and has their files in its folder."""

    def __init__(self, workload: Workload) -> None:
        self._workload, self._due_s = workload, dict[Service, float]()
        self.of_kind = defaultdict[str, list[Service]](list)
        nats = NatsCluster(workload.folder / "nats").servers
        self.of_kind["nats"] += map(workload.own, nats)
        servers = ",".join(f"127.0.0.1:{one.port}" for one in nats)
        monitors = ",".join(f"127.0.0.1:{one.monitor_port}" for one in nats)
        self.settings = {
            "WEFT_SECRET": secrets.token_hex(32),
            "WEFT_JOURNAL": f"nats://{servers}/chaos?replicas={len(nats)}&monitor={monitors}",
            "WEFT_TERM_LEASE_MS": "1000",
            "WEFT_DA_CHECK_INTERVAL_MS": "100",
            "RECONCILE_RETRY_DELAY_MS": "100",
            "RECONCILE_BATCH_SIZE": "64",
            # Layers fail very often here, and no operator retries stuck blobs.
            "RECONCILE_MAX_RETRIES": "1000",
            **self._start_layers(),
        }
        self.urls = [
            self._start("coordinator", "weft.coordinator", "--data-dir", **self.settings) for _ in range(COORDINATORS)
        ]

    def kill(self, service: Service, down_s: float) -> None:
        service.kill()
        self._due_s[service] = time.monotonic() + down_s

    def until(self, holds: Callable[[], bool], deadline_s: float, what: str) -> None:
        """Wait for a condition, and meanwhile restart the processes that are due."""

        def restart_and_test() -> bool:
            for service in self._workload.services:
                if service.is_alive:
                    self._due_s.pop(service, None)
                elif time.monotonic() >= self._due_s.setdefault(service, time.monotonic() + _AGAIN_S):
                    del self._due_s[service]
                    service.launch()
            return holds()

        wait_until(restart_and_test, deadline_s=deadline_s, describe_failure=lambda: f"expected: {what}")

    def _start_layers(self) -> dict[str, str]:
        """Return the settings for them. The keys are created here, so they are known in advance."""
        key, witness = secrets.token_hex(32), "weft.ledger.availability.server"
        validators = [
            self._start("validator", witness, "validator", "--name", f"validator-{number}", "--data")
            for number in range(VALIDATORS)
        ]
        return {
            "DA_RPC_URL": self._start(
                "celestia", "weft.testing.celestia", "--block-ms", "20", "--secret", key, "--file"
            ),
            "DA_NAMESPACE": NAMESPACE,
            "DA_AUTH_TOKEN": mint_token(bytes.fromhex(key), "public", "read", "write"),
            "ENABLE_FALLBACK": "true",
            "FALLBACK_DA_TYPE": "quorum,emergency",
            "QUORUM_VALIDATORS": ",".join(validators),
            "EMERGENCY_DA_URL": self._start("emergency", witness, "emergency", "--name", "emergency", "--data"),
        }

    def _start(self, kind: str, module: str, *arguments: str, **settings: str) -> str:
        """Start a server, and return its URL. The last argument is the option that takes the path of its data."""
        name, port = f"{kind}-{len(self.of_kind[kind])}", free_port()
        command = [sys.executable, "-m", module, *arguments, str(self._workload.folder / name), "--port", str(port)]
        service = self._workload.own(Service(name, command, environment(no_proxy="127.0.0.1", **settings), LISTENING))
        self.of_kind[kind].append(service)
        service.launch()
        return f"http://127.0.0.1:{port}"
