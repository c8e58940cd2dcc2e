"""`weft bench`: measures transfers between this machine and a node."""

import click
from rich.table import Table

from weft.cli.connection import with_cluster
from weft.cli.options import json_option
from weft.cli.output import console, print_json
from weft.client.cluster import Cluster
from weft.client.transfer_benchmark import measure_transfers
from weft.model.sizes import format_size


@click.group()
def bench() -> None:
    """Measure transfer latency and throughput."""


@bench.command("transfer")
@click.option("--to", "node_id", metavar="NODE", required=True, help="The node to read from and write to.")
@with_cluster
@json_option
def transfer(node_id: str, cluster: Cluster, as_json: bool) -> None:
    """Benchmark 8 B to 64 MiB reads and writes of a node's memory, one request at a time, and verify the data."""
    measurements = list(measure_transfers(cluster, node_id))
    if as_json:
        print_json(measurements, on_one_line=True)
        return
    table = Table("", "size", "p50 µs", "p99 µs", "GB/s", "by")
    for measured in measurements:
        table.add_row(
            measured.operation,
            format_size(measured.size_bytes),
            f"{measured.p50_us:.1f}",
            f"{measured.p99_us:.1f}",
            f"{measured.gb_per_s:.3f}",
            measured.transport,
        )
    console().print(table)
    click.echo(
        f"all data verified; {measurements[0].rounds} rounds of the smallest size, {measurements[-1].rounds} of the "
        "largest"
    )
