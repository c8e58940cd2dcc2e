"""`weft job`: runs a program in a Slurm job, with a private cluster."""

import click

from weft.cli.datasets import immutable_option, ttl_option
from weft.cli.failure import failures_as_sentences
from weft.jobs.slurm.cluster import run_with_cluster
from weft.jobs.slurm.mounts import parse_mount
from weft.model.sizes import parse_size
from weft.runtime.private_process import forbid_core_dumps


@click.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED, metavar="-- PROGRAM [ARGUMENT]...")
@click.option("--lend", metavar="SIZE", help="Maximum memory to lend per node; by default 7/8 of the job's allocation.")
@click.option("--interface", metavar="NAME", help="The network interface to use on every node, such as ib0.")
@click.option(
    "--mount",
    "mounts",
    multiple=True,
    metavar="SOURCE:FOLDER",
    help="On every node, show a folder or an fsspec URL at FOLDER, read-only and cached in the pool.",
)
@ttl_option
@immutable_option
def job(
    command: tuple[str, ...],
    lend: str | None,
    interface: str | None,
    mounts: tuple[str, ...],
    ttl: float,
    immutable: bool,
) -> None:
    """Run a program in a Slurm job, with a private, encrypted cluster on the job's nodes.

    Put it in the job script, without srun. The program and its job steps find the cluster through their environment.
    `weft run` needs no options there. Exits with the program's status.
    """
    forbid_core_dumps()
    with failures_as_sentences():
        options = [] if lend is None else ["--lend", str(parse_size(lend))]
        options += [] if interface is None else ["--interface", interface]
        options += [f"--ttl={ttl}"] + ["--immutable"] * immutable
        ending = run_with_cluster(command, options, [parse_mount(one) for one in mounts], interface)
    ending.exit()
