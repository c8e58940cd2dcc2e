"""`weft demo ledger`: kills the log's primary layer, keeps writing, restarts it, and compares the bytes.

All parts are separate real processes: four validators, the emergency server and a coordinator. Only the Celestia node
is a test double. The demo never waits for a fixed time; each line is printed when the event was observed.
"""

import re
import secrets
import time
from dataclasses import dataclass

import click
from msgspec import Struct
from rich.console import Console

from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Child, Crew
from weft.cli.demo.interrupt import demo_failures
from weft.cli.ledger import layer_table
from weft.client import Client
from weft.config.cluster_variables import OWN_SETTINGS
from weft.model.grant import http_token
from weft.runtime.command_failed import CommandFailed

NAMESPACE = "00" * 19 + "77656674000000000001"
VALIDATORS = 4
INTERVAL_MS = 500
FAILURES = 3
WRITES = 12
BLOCK_MS = 100
# How long a process may take to listen, and an expected event to occur.
_START_S = 20.0
_SEEN_S = 30.0


class DemoChain(Struct, frozen=True, kw_only=True):
    """The test double of a Celestia node, with its port and token."""

    child: Child
    port: int
    token: str


@click.command()
def ledger() -> None:
    """Kill the primary data availability layer while the log is being written, restart it, and verify every byte."""
    with demo_failures():
        run(Console(highlight=False))


def run(console: Console) -> None:
    """Run the demo. Raises CommandFailed when a result is wrong."""
    secret, node_secret = secrets.token_hex(32), secrets.token_hex(32)
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew:
        chain = _start_chain(crew, node_secret)
        validators = [_start_witness(crew, "validator", number) for number in range(VALIDATORS)]
        emergency = _start_witness(crew, "emergency", 0)
        console.print(f"primary     a test double of a Celestia node, port {chain.port}, a block every {BLOCK_MS} ms")
        console.print(f"secondary   {VALIDATORS} validators that store and sign blobs; three must sign")
        console.print(f"emergency   one server for blobs that no other layer accepts, {emergency[1]}")
        url = _start_coordinator(crew, chain, [validator[1] for validator in validators], emergency[1])
        with Client(url, token=http_token(secret.encode())) as client:
            _Story(console, crew, client, chain, validators, node_secret).run()
    console.print("\nall processes have exited, and all temporary files are deleted")


@dataclass
class _Story:
    """The steps of the demo, and the acknowledged writes."""

    _console: Console
    _crew: Crew
    _client: Client
    _chain: DemoChain
    _validators: list[tuple[Child, str]]
    _node_secret: str

    def __post_init__(self) -> None:
        self._acknowledged: list[str] = []

    def run(self) -> None:
        """Run all steps."""
        self._wait_until("healthy")
        self._before()
        self._outage()
        self._worse()
        self._recovery()
        self._proof()

    def _before(self) -> None:
        took_ms = [self._write() for _ in range(3)]
        self._console.print(
            f"\n3 writes, each acknowledged by the primary: {', '.join(f'{ms:.0f} ms' for ms in took_ms)}"
        )

    def _outage(self) -> None:
        self._console.print(f"\nkill -9 {self._chain.child.pid} (the primary); the next write:")
        self._chain.child.kill()
        took_ms = self._write()
        allowed_ms = FAILURES * INTERVAL_MS + 1_000
        self._console.print(
            f"  accepted after {took_ms:,.0f} ms by a fallback; {FAILURES} checks every {INTERVAL_MS} ms and a second "
            f"are {allowed_ms:,} ms"
        )
        if took_ms > allowed_ms:
            raise CommandFailed(f"the fallback took the first write after {took_ms:.0f} ms; please report this")
        self._write_many("the validators")
        posted = self._client.post_blob(data_hex=b"hello world".hex())
        self._console.print(f"  and a blob: {posted.commitment}")
        self._show()

    def _worse(self) -> None:
        for child, _ in self._validators[:2]:
            child.kill()
        self._console.print("\nkill -9 of two validators, so three cannot sign:")
        self._wait_until("emergency")
        self._write_many("the emergency server")
        self._show()

    def _recovery(self) -> None:
        self._console.print("\nthe primary and the two validators restart:")
        pending = self._client.show_ledger().pending
        _start_chain(self._crew, self._node_secret, self._chain.port)
        for number, (_, url) in enumerate(self._validators[:2]):
            _start_witness(self._crew, "validator", number, int(re.findall(r":(\d+)", url)[-1]))
        began_s = time.monotonic()
        self._wait_until("healthy")
        now = self._client.show_ledger()
        self._console.print(
            f"  {pending} pending blobs copied to it in order, {now.reconciliation_count} reconciliation for "
            f"{now.failover_count} failover, {time.monotonic() - began_s:.1f} s after its restart"
        )
        if (now.pending, now.stuck, now.failover_count, now.reconciliation_count) != (0, 0, 1, 1):
            raise CommandFailed(f"the ledger is inconsistent: {now}; please report this")
        self._show()

    def _proof(self) -> None:
        there = {node.id for node in self._client.list_storage_nodes()}
        lost = [name for name in self._acknowledged if name not in there]
        verified = self._client.rebuild_state(source="primary")
        report = self._client.compare_layers()
        self._console.print(f"\n{len(self._acknowledged)} writes were acknowledged and {len(lost)} lost")
        self._console.print(
            f"the state rebuilt from the primary alone is {'the same' if verified.same else 'ANOTHER'}: "
            f"{verified.state_digest[:16]}…"
        )
        colour = "green" if report.is_consistent else "red"
        self._console.print(
            f"[{colour}]consistency: {report.items_verified} blobs compared byte for byte, "
            f"{report.inconsistencies_found} differ[/{colour}]"
        )
        for detail in report.details[:10]:
            self._console.print(f"  {detail}", markup=False)
        if lost or not verified.same or not report.is_consistent:
            raise CommandFailed("the primary lacks acknowledged writes; please report this")

    def _write_many(self, whom: str) -> None:
        began_s = time.monotonic()
        for _ in range(WRITES):
            self._write()
        rate = WRITES / (time.monotonic() - began_s)
        self._console.print(f"  {WRITES} more writes, each acknowledged once {whom} had it: {rate:,.0f} a second")

    def _write(self) -> float:
        """Make one write and wait for the answer; returns the time it took."""
        name = f"node-{len(self._acknowledged) + 1}"
        began_s = time.monotonic()
        self._client.register_storage_node(id=name, zone="a", addr="127.0.0.1:50051", capacity_gb=100)
        self._acknowledged.append(name)
        return (time.monotonic() - began_s) * 1_000

    def _wait_until(self, what: str) -> None:
        ends_s = time.monotonic() + _SEEN_S
        while (standing := self._client.show_ledger().da_state) != what:
            if time.monotonic() > ends_s:
                raise CommandFailed(f"{what} was not seen in {_SEEN_S:.0f} s; availability is {standing}")
            time.sleep(0.05)

    def _show(self) -> None:
        status, now = self._client.show_fallback_status(), self._client.show_ledger()
        self._console.print(
            f"  {status.current_status}: {status.fallback_reason or 'nothing is wrong'}; {now.pending} blobs pending"
        )
        self._console.print(layer_table(self._client.show_ledger().layers))


def _start_chain(crew: Crew, secret: str, port: int = 0) -> DemoChain:
    child = crew.start(
        "celestia double",
        *("-m", "weft.testing.celestia", "--port", str(port), "--secret", secret),
        *("--block-ms", str(BLOCK_MS)),
        *("--file", str(crew.folder / "chain")),
    )
    line = child.line_with("listening on", _START_S)
    found = re.search(r"http://\S+:(\d+) (\S+)", line)
    if found is None:
        raise CommandFailed(f"the test double did not print its address: {line}")
    return DemoChain(child=child, port=int(found[1]), token=found[2])


def _start_witness(crew: Crew, kind: str, number: int, port: int = 0) -> tuple[Child, str]:
    """Start a witness; returns the process and its address."""
    name = f"{kind}-{number}"
    child = crew.start(
        name,
        *("-m", "weft.ledger.availability.server", kind, "--port", str(port), "--name", name),
        *("--data", str(crew.folder / name)),
    )
    return child, child.line_with("listening on", _START_S).rpartition(" ")[2]


def _start_coordinator(crew: Crew, chain: DemoChain, validators: list[str], emergency: str) -> str:
    settings = {
        "DA_RPC_URL": f"http://127.0.0.1:{chain.port}",
        "DA_NAMESPACE": NAMESPACE,
        "DA_AUTH_TOKEN": chain.token,
        "DA_NETWORK": "local",
        "DA_RETRY_COUNT": "0",
        "ENABLE_FALLBACK": "true",
        "FALLBACK_DA_TYPE": "quorum,emergency",
        "QUORUM_VALIDATORS": ",".join(validators),
        "EMERGENCY_DA_URL": emergency,
        "WEFT_DA_CHECK_INTERVAL_MS": str(INTERVAL_MS),
        "WEFT_DA_FAILURE_THRESHOLD": str(FAILURES),
    }
    return start_coordinator(crew, settings)
