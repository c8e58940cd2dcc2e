"""`weft receipt`: request, save, list and verify receipts, and manage the committee that signs them.

What verifies signatures is imported where it is used, because it takes ten milliseconds that other commands need not
wait for.
"""

import time
from pathlib import Path
from typing import Final

import click
import msgspec

from weft.cli.connection import with_client
from weft.cli.failure import failures_as_sentences, one_sentence
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.cli.paths import FilePath
from weft.client import Client
from weft.model.decoding import decode_json
from weft.model.receipt_file import OptimisticReceipt, SignedReceipt
from weft.model.text_files import decode_text
from weft.runtime.bounded_files import read_at_most
from weft.runtime.command_failed import CommandFailed

WAIT_S_MAX = 30
_FILE = FilePath(dir_okay=False)
_EXISTING_FILE = FilePath(exists=True, dir_okay=False)
RECEIPT_BYTES_MAX: Final = 64 << 20
"""A receipt has a few kilobytes, and a few hundred bytes more for each node that it compares."""


@click.group()
def receipt() -> None:
    """Request and verify signed receipts for placement decisions."""


@receipt.command()
@click.argument("workload")
@click.option("--rf", type=click.IntRange(1, 1_024), default=3, show_default=True, help="Number of nodes.")
@click.option("--output", "-o", type=_FILE, help="Write the coordinator's own, optimistic receipt to this file.")
@with_client
@json_option
def request(workload: str, rf: int, output: Path | None, client: Client, as_json: bool) -> None:
    """Assign a workload to nodes, and request a receipt (signed placement record) for it."""
    found = client.request_receipt(workload=workload, rf=rf)
    if output is not None:
        _write(output, found.optimistic)
    if as_json:
        print_json(found, on_one_line=True)
    else:
        click.echo(f"receipt {found.number}: {workload} on {', '.join(found.nodes)}")


@receipt.command()
@click.argument("workload")
@click.option(
    "--wait",
    "wait_s",
    type=click.IntRange(0, WAIT_S_MAX),
    default=10,
    show_default=True,
    help="Seconds to wait for it.",
)
@click.option("--output", "-o", type=_FILE, help="Write it to this file.")
@with_client
def get(workload: str, wait_s: int, output: Path | None, client: Client) -> None:
    """Get a workload's receipt (signed placement record) as JSON."""
    found = client.show_receipt(workload=workload, wait_ms=1_000 * wait_s)
    if output is None:
        print_json(found)
        return
    _write(output, found)
    click.echo(f"receipt {found.number}, signed by {len(found.signers)} coordinators: {output}")


@receipt.command()
@click.argument("file", type=_EXISTING_FILE)
@click.option("--key", metavar="HEX", help="The committee's public key, from a trusted source.")
def verify(file: Path, key: str | None) -> None:
    """Verify a receipt file offline.

    Verification requires --key, because anyone can create a committee that signs anything. `weft receipt committee`
    lists a cluster's keys.
    """
    from weft.ledger.receipts.verification import verify_receipt

    found = _read(file, SignedReceipt)
    with failures_as_sentences():
        verify_receipt(found, key)
    signed_by = found.committees[0]
    click.echo(f"{'valid' if key else 'complete'}: receipt {found.number} of epoch {found.epoch}")
    click.echo(f"workload  {found.workload_id}")
    click.echo(f"nodes     {', '.join(found.nodes)}")
    click.echo(f"signed by {len(found.signers)} of {len(signed_by.members)} coordinators")
    if found.log_digest is not None:
        click.echo(f"log       requested by position {found.log_position}, where its digest is {found.log_digest}")
    if key is None:
        raise CommandFailed(
            f"not verified: the receipt is signed with the key in the file itself, {signed_by.group_key}, which "
            "anyone can generate. Pass the cluster's key from a trusted source: --key HEX"
        )


@receipt.command()
@click.argument("optimistic", type=_EXISTING_FILE)
@click.argument("file", type=_EXISTING_FILE)
def challenge(optimistic: Path, file: Path) -> None:
    """Check an optimistic receipt (signed by one coordinator) against the committee's receipt in FILE.

    Works offline.
    """
    from weft.ledger.receipts.optimistic import Verdict
    from weft.ledger.receipts.optimistic import challenge as compare

    promised = _read(optimistic, OptimisticReceipt)
    with failures_as_sentences():
        verdict = compare(promised, _read(file, SignedReceipt), time.time_ns() // 1_000_000)
    if verdict is not Verdict.CONFIRMED:
        raise CommandFailed(f"{verdict}: coordinator {promised.issuer} signed a different receipt than its committee")
    click.echo(f"{verdict}: receipt {promised.number}")


@receipt.command(name="list")
@click.option("--after", type=click.IntRange(0), default=0, help="Start after this number.")
@click.option("--limit", type=click.IntRange(1, 1_000), default=100, show_default=True, help="Show up to this many.")
@with_client
@json_option
def list_receipts(after: int, limit: int, client: Client, as_json: bool) -> None:
    """List receipts in order of sequence number."""
    found = client.list_receipts(after=after, limit=limit)
    if as_json:
        print_json(found, on_one_line=True)
        return
    table = new_table(">number", "workload", "nodes", ">epoch")
    for line in found.receipts:
        epoch = "not signed" if line.epoch is None else str(line.epoch)
        table.add_row(str(line.number), line.workload_id, ", ".join(line.nodes), epoch)
    console().print(table)
    click.echo(f"{found.signed} of {found.requested} are signed")


@receipt.command()
@click.option(
    "--rotate", is_flag=True, help="Start a new epoch: all coordinators generate a new key, and the old key signs it."
)
@click.option(
    "--replace", is_flag=True, help="Like --rotate, but without a handover, for a committee that can no longer sign."
)
@with_client
@json_option
def committee(rotate: bool, replace: bool, client: Client, as_json: bool) -> None:
    """Show the coordinators that sign receipts, and their public key."""
    found = client.form_committee(replace=replace) if rotate or replace else client.show_committee()
    if replace:
        click.echo(
            "weft: publish the new key. If the log was restored from a backup, receipts under it may repeat numbers "
            "of receipts under the old key: identify a receipt by its key and its number",
            err=True,
        )
    if as_json:
        print_json(found, on_one_line=True)
        return
    click.echo(f"epoch {found.epoch}, {found.threshold} of {len(found.members)} sign, public key {found.group_key}")
    table = new_table(">member", "address", "state", "fault")
    for member in found.members:
        table.add_row(str(member.number), member.address, member.state, member.fault or "")
    console().print(table)
    for key in found.keys[1:]:
        click.echo(f"earlier key, epoch {key.epoch}  {key.group_key}")
    if found.trouble:
        click.echo(f"receipts are not signed: {found.trouble}")


def _read[T](file: Path, kind: type[T]) -> T:
    try:
        # It may be a pipe, as in `weft receipt verify <(curl URL)`.
        with file.open("rb") as stream:
            return decode_json(decode_text(read_at_most(stream, RECEIPT_BYTES_MAX)), kind)
    except OSError as error:
        raise CommandFailed(f"cannot read {file}: {error.strerror}; pass the file of a receipt") from error
    except ValueError as error:
        raise CommandFailed(one_sentence(f"{file} is not a valid receipt of this type: {error}")) from error


def _write(file: Path, found: object) -> None:
    try:
        file.write_bytes(msgspec.json.format(msgspec.json.encode(found), indent=2) + b"\n")
    except OSError as error:
        raise CommandFailed(f"cannot write {file}: {error.strerror}") from error
