"""`weft demo receipts`: four coordinators sign receipts together, while one is killed and one lies.

All four are real processes with a log of their own. The one that lies is a test double: it votes like the others, and
then signs something else. Three of the four must sign, so the demo has one of them out at a time, and shows at the end
that two cannot sign.
"""

import secrets
import time
from pathlib import Path

import click
import msgspec
from rich.console import Console

from weft.api.receipts import CommitteeInfo
from weft.cli.demo.cluster import wait_for_committee
from weft.cli.demo.crew import Child, Crew
from weft.cli.demo.interrupt import demo_failures
from weft.client import Client
from weft.config.cluster_variables import OWN_SETTINGS
from weft.model.errors import ReceiptPending
from weft.model.grant import http_token
from weft.model.receipt_file import SignedReceipt
from weft.runtime.command_failed import CommandFailed

COUNT = 4
_START_S = 20.0
_TRIES_MAX = 20
"""Receipts until the liar is among the signers, which are the three that vote first."""
_PAUSE_S = 1.1
"""After a second, all coordinators are asked again, and not only those that signed the last receipt."""


@click.command()
def receipts() -> None:
    """Sign receipts with four coordinators while one is down and one is faulty, then verify offline."""
    with demo_failures():
        run(Console(highlight=False))


def run(console: Console) -> None:
    """Run the demo. Raises CommandFailed when a result is wrong."""
    secret = secrets.token_hex(32)
    with (
        Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew,
        Client(_url(crew.ports.first), token=http_token(secret.encode())) as client,
    ):
        _Story(console, crew, client).run()
    console.print("\nall processes have exited, and all temporary files are deleted")


class _Story:
    """The steps of the demo."""

    def __init__(self, console: Console, crew: Crew, client: Client) -> None:
        self._console, self._crew, self._client = console, crew, client
        self._ports = [crew.ports.first + number for number in range(COUNT)]
        self._children: dict[int, Child] = {}
        self._count = 0

    def run(self) -> None:
        """Run all steps."""
        for number in range(COUNT):
            self._start(number)
        if (committee := wait_for_committee(self._client)) is None:
            raise CommandFailed(f"the coordinators formed no committee; the last line: {self._children[0].last_line}")
        self._console.print(
            f"{COUNT} coordinators generated a threshold key; {committee.threshold} must sign\n"
            f"public key  {committee.group_key}\n"
        )
        for node in ("ada", "bob", "cyd"):
            self._client.register_storage_node(id=node, zone=node, addr=f"{node}:1", capacity_gb=1)
        self._show("all four run", self._receipt())

        last = self._children[COUNT - 1]
        self._console.print(f"\nkill -9 {last.pid} ({_url(self._ports[-1])})")
        last.kill()
        self._show("three are left", self._receipt())

        self._console.print("\nit restarts, and now signs statements that differ from its votes")
        self._start(COUNT - 1, "weft.testing.liar")
        self._show("the other three signed", self._find_liar())

        victim = self._children[1]
        self._console.print(f"\nkill -9 {victim.pid} too, so two honest coordinators are left")
        victim.kill()
        self._show_refusal()
        self._verify(committee)

    def _start(self, number: int, module: str = "weft.coordinator") -> None:
        port = self._ports[number]
        child = self._crew.start(
            f"coordinator {number + 1}",
            *("-m", module, "--host", "127.0.0.1", "--port", str(port)),
            *("--data-dir", str(self._crew.folder / f"c{number}")),
            environment={"WEFT_PEERS": ",".join(_url(other) for other in self._ports if other != port)},
        )
        child.line_with("listening on", _START_S)
        self._children[number] = child

    def _receipt(self) -> tuple[SignedReceipt, float]:
        """Request a receipt for a new workload, and wait for it. Returns how long that took, in milliseconds."""
        self._count += 1
        workload, began_s = f"workload-{self._count}", time.monotonic()
        self._client.request_receipt(workload=workload, rf=2)
        found: SignedReceipt = self._client.show_receipt(workload=workload, wait_ms=10_000)
        return found, 1_000 * (time.monotonic() - began_s)

    def _find_liar(self) -> tuple[SignedReceipt, float]:
        for _ in range(_TRIES_MAX):
            found = self._receipt()
            for member in self._client.show_committee().members:
                if member.fault is not None:
                    self._console.print(f"  {member.address} was detected as faulty:\n  {member.fault}")
                    if member.address != _url(self._ports[-1]):
                        raise CommandFailed("an honest coordinator was blamed; please report this")
                    return found
            time.sleep(_PAUSE_S)
        raise CommandFailed(f"the faulty coordinator did not sign in {_TRIES_MAX} receipts; please report this")

    def _show(self, situation: str, made: tuple[SignedReceipt, float]) -> None:
        receipt, took_ms = made
        (self._crew.folder / "receipt.json").write_bytes(msgspec.json.encode(receipt))
        self._console.print(
            f"  {situation}: receipt {receipt.number}, signed by {receipt.signers} in {took_ms:.0f} ms\n"
            f"  it attests that workload {receipt.workload_id[:8]}… is on {' and '.join(receipt.nodes)}"
        )

    def _show_refusal(self) -> None:
        self._client.request_receipt(workload="last", rf=2)
        try:
            self._client.show_receipt(workload="last", wait_ms=1_000)
        except ReceiptPending:
            self._console.print("  nothing is signed: the receipt waits until three can sign again")
            return
        raise CommandFailed("two coordinators signed a receipt, and three must; please report this")

    def _verify(self, committee: CommitteeInfo) -> None:
        """Verify the last receipt after all coordinators have ended."""
        for child in self._children.values():
            child.end()
        file: Path = self._crew.folder / "receipt.json"
        verifier = self._crew.start(
            "verifier", "-m", "weft.cli", "receipt", "verify", str(file), "--key", committee.group_key
        )
        if verifier.wait(_START_S) != 0:
            raise CommandFailed(f"the receipt does not verify: {verifier.last_line}; please report this")
        self._console.print("\nall coordinators have exited; with the public key alone, the last receipt is")
        self._console.print("[green]" + "\n".join(f"  {line}" for line in verifier.lines) + "[/green]")


def _url(port: int) -> str:
    return f"http://127.0.0.1:{port}"
