"""`weft run`: runs a program whose memory may grow beyond this machine's."""

import os
import secrets
import shutil
from pathlib import Path
from typing import Final

import click

from weft import config
from weft.cli.connection import PATIENCE_S, coordinator_option, patience_for, replicas_option
from weft.cli.failure import CommandFailed, failures_as_sentences
from weft.cli.job.description import read_job
from weft.cli.run.job_sizes import JobSizes
from weft.cli.run.messages import warn
from weft.cli.run.outage_notice import OUTAGE_TIMEOUT_S
from weft.cli.run.preload_library import run_by_library
from weft.cli.run.sizes import Sizes, plan_sizes, plan_sizes_alone, without_other_jobs
from weft.cli.run.swap import find_swap_obstacle, run_by_swap
from weft.cli.run.system_failures import find_system_obstacle
from weft.cli.run.unservable_programs import find_obstacle, find_obstacle_in_file, needs_gate
from weft.client import connect
from weft.client.open_files_limit import raise_open_files_limit
from weft.client.regions.lenders_elsewhere import describe_lack
from weft.dataplane import measure_memory, report_machine
from weft.model.constants import OUTAGE_TIMEOUT_S_MAX
from weft.model.errors import Unreachable
from weft.model.sizes import parse_size
from weft.runtime.container import in_container

_ALONE: Final = (
    "no cluster found, so memory over --local is only compressed; start one with `weft up`, or pass `--remote "
    "0` to skip this check"
)
_SWAP_INSTEAD: Final = (
    "Use `weft run --swap`, which adds a swap area for the whole machine, so other programs' pages can be stored on "
    "lenders too"
)


@click.command("run", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED, metavar="-- PROGRAM [ARGUMENT]...")
@click.option(
    "--local",
    metavar="SIZE",
    help="Local memory limit; by default half of the free memory, or nearly all of it in a cgroup with a memory limit "
    "or under `weft job`. Jobs without this option share their cgroup.",
)
@click.option(
    "--remote",
    metavar="SIZE",
    help="Remote memory limit; by default half of what the lenders have free, or under `weft job` the whole pool. "
    "With 0, no cluster is needed.",
)
@replicas_option
@click.option(
    "--outage-timeout",
    type=click.IntRange(0, OUTAGE_TIMEOUT_S_MAX),
    default=OUTAGE_TIMEOUT_S,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for remote memory that is unreachable. Memory that is known to be lost fails at once.",
)
@click.option(
    "--wait-all",
    "waits_for_all",
    is_flag=True,
    help="Serve the job until its last process has exited, as for a daemon. By default, processes that outlive the "
    "program may finish their work, and idle ones are killed.",
)
@click.option("--library", "way", flag_value="library", help="Use the LD_PRELOAD library, as by default.")
@click.option(
    "--swap",
    "way",
    flag_value="swap",
    help="Use kernel swap, as a static program needs. It needs root, and can store other programs' pages on lenders.",
)
@click.option(
    "-v", "--verbose", is_flag=True, help="Print the mode, its reason, the limits, and a memory summary on exit."
)
@coordinator_option
def run(
    command: tuple[str, ...],
    local: str | None,
    remote: str | None,
    replicas: int,
    outage_timeout: int,
    waits_for_all: bool,
    way: str | None,
    verbose: bool,
    coordinator: str | None,
) -> None:
    """Run an unmodified program with compressed and remote memory.

    Pages over the local limit are compressed, evicted to the lenders, and fetched on the next access. The eviction
    policy cannot see reads: it first evicts the pages that sequential scans will reach last. Without a cluster, pages
    are only compressed. Weft uses an LD_PRELOAD library; a program that cannot load one needs --swap.
    Exits with the program's status.
    """
    raise_open_files_limit()
    if (shortage := find_system_obstacle()) is not None:
        raise CommandFailed(shortage)
    found = shutil.which(command[0])
    if found is None:
        raise CommandFailed(f"program {command[0]!r} not found")
    chosen, reason = _choose(Path(found), way)
    if verbose:
        warn(reason)
    with failures_as_sentences():
        # Swap mode reserves all of --remote at once, so the whole pool is no default for it.
        if chosen == "library" and (job := read_job(os.environ, coordinator)) is not None:
            planned = JobSizes(os.environ, job, without_other_jobs(measure_memory()), local)
            click.get_current_context().with_resource(planned.capping_lender())
            url, sizes = _plan_in_job(planned, job.coordinator, remote, replicas)
        else:
            url, sizes = _plan(coordinator, local, remote, replicas, may_be_alone=chosen == "library")
    if verbose:
        warn(sizes.describe())
    region = f"run/{_plain(Path(found).name)}-{os.getpid()}-{secrets.token_hex(4)}"
    if chosen == "library":
        run_by_library(
            url,
            region,
            command,
            sizes,
            is_verbose=verbose,
            outage_timeout_s=outage_timeout,
            waits_for_all=waits_for_all,
        ).exit()
    if url is None:
        raise CommandFailed(
            f"--remote 0 leaves nothing to swap to, and only the LD_PRELOAD library compresses; {reason}"
        )
    run_by_swap(url, region, command, sizes, outage_timeout, waits_for_all=waits_for_all).exit()


def _plan(
    coordinator: str | None, local: str | None, remote: str | None, replicas: int, *, may_be_alone: bool
) -> tuple[str | None, Sizes]:
    """The coordinator's URL, and the program's memory. Without a URL, it has only that of this machine.

    A cluster that the user has named or set up must answer: its memory is counted on.
    """
    if remote is not None and parse_size(remote) == 0:
        return None, plan_sizes_alone(local)
    with connect(coordinator, patience_s=patience_for(coordinator)) as cluster:
        try:
            sizes = plan_sizes(cluster, local, remote, replicas)
            lack = describe_lack(cluster)
        except Unreachable:
            is_wanted = coordinator is not None or remote is not None or replicas > 1
            if is_wanted or not may_be_alone or config.names_coordinator(os.environ):
                raise
            warn(_ALONE)
            return None, plan_sizes_alone(local)
        if lack is not None:
            warn(lack)
        return ",".join(cluster.urls), sizes


def _plan_in_job(planned: JobSizes, url: str, remote: str | None, replicas: int) -> tuple[str | None, Sizes]:
    """The same with the pool of `weft job`."""
    if remote is not None and parse_size(remote) == 0:
        return None, planned.plan_alone()
    with connect(url, patience_s=PATIENCE_S) as cluster:
        members = cluster.describe().members
    # What they offer now may still be low because of the job's previous program.
    lent_bytes = {str(member.node_id): max(member.lend_bytes, member.lend_bytes_max) for member in members}
    sizes, lack = planned.plan(lent_bytes, remote, replicas)
    if lack is not None and planned.tasks.is_first:
        warn(lack)
    return url if sizes.remote_bytes else None, sizes


def _choose(program: Path, way: str | None) -> tuple[str, str]:
    """How the program gets its memory, and why. Raises CommandFailed if there is no way here."""
    if way == "swap":
        if (no_swap := find_swap_obstacle()) is not None:
            raise CommandFailed(f"`weft run --swap` does not work here: {no_swap}")
        return "swap", f"using kernel swap for {program}: --swap was given"
    no_library = find_obstacle_in_file(program) or find_obstacle(program)
    if no_library is None:
        gate = ", and intercepting its system calls, because this user may not handle page faults in them"
        return "library", f"using the LD_PRELOAD library for {program}{gate if needs_gate() else ''}"
    # Swap mode needs `--privileged`, which is too much to ask of a container that only lacks userfaultfd.
    is_flag_enough = in_container() and not report_machine().get("userfaultfd") and not find_obstacle_in_file(program)
    if way == "library" or is_flag_enough:
        raise CommandFailed(f"`weft run` does not work here: {no_library}")
    no_swap = find_swap_obstacle()
    also = f". {_SWAP_INSTEAD}" if no_swap is None else f", and {no_swap}"
    raise CommandFailed(f"`weft run` does not work here: {no_library}{also}")


def _plain(name: str) -> str:
    """A program's name, as far as it can be in the name of a region."""
    return "".join(letter if letter.isascii() and letter.isalnum() else "-" for letter in name)[:32]
