"""`python -m weft.cli.job.lender`: one node's part of `weft job`. It lends memory until its standard input ends."""

import os
import secrets
import signal
import socket
import sys
import tempfile
from collections.abc import Mapping
from typing import Final

import click

from weft import config
from weft.cli.failure import CommandFailed
from weft.cli.job.processes import Service
from weft.client.regions.holder_lock import all_abandoned, forget, remove_empty_folders
from weft.dataplane import measure_memory
from weft.model.constants import MIB
from weft.model.errors import WeftError
from weft.model.sizes import format_size
from weft.model.stripes import STRIPE_BYTES

READY: Final = "weft lender ready: "
FAILED: Final = "weft lender failed: "
_START_S: Final = 300.0
_PORTS: Final = range(20_000, 31_000)
"""Where the search for a free port begins, at random. It ends below the kernel's ephemeral ports."""
_PORTS_TRIED: Final = 1_000


@click.command()
@click.option("--lend", type=int)
@click.option("--interface")
def lender(lend: int | None, interface: str | None) -> None:
    """Run a node. It is not drained on exit, because the whole cluster shuts down."""
    # `scancel --signal` reaches every step, and those are meant for the user's program.
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    name = config.text_of(os.environ, "SLURMD_NODENAME") or socket.gethostname()
    port, abandoned_before, node = secrets.choice(_PORTS), set(all_abandoned()), None
    try:
        flags = ["--name", name, "--lend", str(_lent_bytes(os.environ, lend)), "--objects", "none", "--drain-ms", "0"]
        flags += ["--port-first", str(port), "--port-last", str(port + _PORTS_TRIED)]
        flags += [] if interface is None else ["--host", interface]
        env = {**os.environ, "WEFT_DATA_DIR": tempfile.gettempdir()}
        node = Service("the node", [sys.executable, "-P", "-u", "-m", "weft.agent", *flags], env)
        node.line_with((f"weft node {name} lending ",), _START_S)
        click.echo(READY + name)
        sys.stdin.read()
    except (CommandFailed, WeftError) as error:
        click.echo(f"{FAILED}{name}: {error.message}")
        sys.exit(1)
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        if node is not None:
            node.terminate()
        # The lock files of programs that were killed. For another cluster's, the lease then decides.
        for key in set(all_abandoned()) - abandoned_before:
            forget(key)
        remove_empty_folders()


def _lent_bytes(env: Mapping[str, str], wanted: int | None) -> int:
    """At most the job's memory on this node, whether a cgroup enforces that or not. Raises CommandFailed."""
    per_cpu = config.count_of(env, "SLURM_MEM_PER_CPU", 0, lowest=0) * config.count_of(env, "SLURM_CPUS_ON_NODE", 1)
    allocated = (config.count_of(env, "SLURM_MEM_PER_NODE", 0, lowest=0) or per_cpu) * MIB
    total = measure_memory().total_bytes
    limit = min(allocated or total, total)
    if wanted is not None and wanted > limit:
        raise CommandFailed(
            f"--lend {format_size(wanted)} exceeds the job's {format_size(limit)} on that node; lend less, or raise "
            "--mem"
        )
    return limit * 7 // 8 // STRIPE_BYTES * STRIPE_BYTES if wanted is None else wanted


if __name__ == "__main__":
    lender()
