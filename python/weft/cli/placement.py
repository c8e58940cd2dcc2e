"""`weft placement` and `weft schedule`: find the nodes for a key, or the best node for a workload."""

import click
import msgspec

from weft.cli.connection import with_client
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.client import Client
from weft.model.errors import NoSuitableNode
from weft.runtime.command_failed import CommandFailed


@click.command()
@click.argument("key", metavar="HASH")
@click.option("--rf", type=click.IntRange(0, 1_024), default=3, show_default=True, help="Number of replicas.")
@click.option(
    "--receipt", is_flag=True, help="Have several coordinators certify it; `weft receipt get` shows the receipt."
)
@with_client
@json_option
def placement(key: str, rf: int, receipt: bool, client: Client, as_json: bool) -> None:
    """Show the preferred storage nodes for an object, given its hash."""
    nodes: list[str] = (
        client.request_receipt(workload=key, rf=rf).nodes if receipt else client.place_key(hash=key, rf=rf)
    )
    if as_json:
        print_json(nodes, on_one_line=True)
    else:
        click.echo("\n".join(nodes) if nodes else "no node can hold it")


@click.command()
@click.option("--cpu", type=click.FloatRange(0, 1), help="Required fraction of free CPU.")
@click.option("--ram-mb", type=click.FloatRange(0), help="Required free memory, in MB.")
@click.option("--gpu", type=click.FloatRange(0), help="Required free GPU capacity.")
@click.option("--max-latency-ms", type=click.FloatRange(0), help="Maximum latency.")
@click.option(
    "--io-tolerance", type=click.FloatRange(0, 1), help="The highest I/O pressure that the workload tolerates."
)
@click.option("--explain", is_flag=True, help="Show every node's score.")
@with_client
@json_option
def schedule(
    cpu: float | None,
    ram_mb: float | None,
    gpu: float | None,
    max_latency_ms: float | None,
    io_tolerance: float | None,
    explain: bool,
    client: Client,
    as_json: bool,
) -> None:
    """Show the node that the scheduler would select for a workload's resource requirements."""
    needs = {
        "cpu_req": cpu,
        "ram_req_mb": ram_mb,
        "gpu_req": gpu,
        "max_latency_ms": max_latency_ms,
        "io_tolerance": io_tolerance,
    }
    try:
        chosen = client.schedule(explain=explain, **needs)
    except NoSuitableNode as error:
        if explain and not as_json:
            _show(error.facts.get("explanation", []))
        elif explain:
            print_json({"node_id": None, "explanation": error.facts["explanation"]}, on_one_line=True)
        raise CommandFailed("no suitable node; --explain shows why each was rejected") from error
    if as_json:
        print_json(chosen, on_one_line=True)
        return
    click.echo(chosen.node_id)
    if chosen.explanation is not None:
        _show(msgspec.to_builtins(chosen.explanation))


def _show(explanation: list[dict[str, object]]) -> None:
    table = new_table("node", ">score", "rejected because")
    for verdict in explanation:
        score = verdict["score"]
        table.add_row(
            str(verdict["node_id"]),
            f"{score:.4f}" if isinstance(score, float | int) else "-",
            str(verdict["refused"] or ""),
        )
    console().print(table)
