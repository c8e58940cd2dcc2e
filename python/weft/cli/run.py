"""`weft run`: runs a program whose memory may grow beyond this machine's."""

import os
import secrets
import shutil
from pathlib import Path

import click
from msgspec.structs import replace

from weft.cli.failure import failures_as_sentences
from weft.cli.options import coordinator_option, replicas_option
from weft.dataplane import measure_memory
from weft.jobs.diagnostics.system_failures import find_system_obstacle
from weft.jobs.disk import choose_disk
from weft.jobs.messages import warn
from weft.jobs.mode import choose_mode
from weft.jobs.outage_notice import OUTAGE_TIMEOUT_S
from weft.jobs.preload_library import run_by_library
from weft.jobs.quick_plan import plan_quickly
from weft.jobs.sizes import Sizes, for_swap, plan_sizes_alone, without_other_jobs
from weft.jobs.slurm.description import JobDescription, read_job
from weft.model.constants import OUTAGE_TIMEOUT_S_MAX
from weft.model.sizes import parse_size
from weft.runtime.command_failed import CommandFailed
from weft.runtime.open_files_limit import raise_open_files_limit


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
    help="Remote memory limit; by default none, or with --swap half of what the lenders have free. With 0, no "
    "cluster is used.",
)
@click.option(
    "--disk",
    "disk_option",
    metavar="FOLDER|off",
    help="Where to store the pages that no lender takes, in encrypted files without a name. By default the first of "
    "$TMPDIR, /var/tmp, /tmp and $HOME that has space on a local disk.",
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
    help="Serve the job until its last process has exited. By default, processes that outlive the program may finish "
    "their work, and idle ones continue without paging.",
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
    disk_option: str | None,
    replicas: int,
    outage_timeout: int,
    waits_for_all: bool,
    way: str | None,
    verbose: bool,
    coordinator: str | None,
) -> None:
    """Run an unmodified program with more memory than this machine has.

    Pages over the local limit are compressed, evicted to the lenders or else to a local disk, and fetched on the next
    access. So it needs no cluster. The eviction policy cannot see reads: it first evicts the pages that sequential
    scans will reach last. Weft uses an LD_PRELOAD library; a program that cannot load one needs --swap.
    Exits with the program's status.
    """
    raise_open_files_limit()
    if (shortage := find_system_obstacle()) is not None:
        raise CommandFailed(shortage)
    found = shutil.which(command[0])
    if found is None:
        raise CommandFailed(f"program {command[0]!r} not found")
    chosen, reason = choose_mode(Path(found), way)
    if verbose:
        warn(reason)
    if chosen == "swap" and disk_option not in (None, "off"):
        raise CommandFailed("--disk needs the LD_PRELOAD library; leave out --disk or --swap")
    with failures_as_sentences():
        disk = choose_disk(os.environ, disk_option if chosen == "library" else "off")
        space = disk.find_space()
        # Swap mode reserves all of --remote at once, so the whole pool is no default for it.
        job = read_job(os.environ, coordinator) if chosen == "library" else None
        needs_answer = job is not None or space is None or verbose or remote is not None or replicas > 1
        if job is None and remote is not None and parse_size(remote) == 0:
            url, sizes = None, plan_sizes_alone(local)
        elif not needs_answer and (quick := plan_quickly(coordinator, local)) is not None:
            url, sizes = quick
        else:
            url, sizes = _ask_cluster(job, coordinator, local, remote, replicas, chosen, has_disk=space is not None)
    sizes = replace(sizes, disk_bytes=space.size_bytes if space else 0)
    if verbose:
        warn(sizes.describe())
        if chosen == "library":
            warn(space.describe() if space else disk.describe_lack())
    region = f"run/{_region_safe_name(Path(found).name)}-{os.getpid()}-{secrets.token_hex(4)}"
    with failures_as_sentences():
        if chosen == "library":
            run_by_library(
                url,
                region,
                command,
                sizes,
                disk,
                is_verbose=verbose,
                outage_timeout_s=outage_timeout,
                waits_for_all=waits_for_all,
            ).exit()
        if url is None:
            raise CommandFailed(
                f"--remote 0 leaves nothing to swap to, and only the LD_PRELOAD library compresses; {reason}"
            )
        from weft.jobs.swap.launch import run_by_swap  # Other jobs start sooner without it.

        run_by_swap(url, region, command, sizes, outage_timeout, waits_for_all=waits_for_all).exit()


def _ask_cluster(
    job: JobDescription | None,
    coordinator: str | None,
    local: str | None,
    remote: str | None,
    replicas: int,
    mode: str,
    *,
    has_disk: bool,
) -> tuple[str | None, Sizes]:
    """Plan a job that needs the coordinator's answer before it starts. Other jobs start sooner without the client."""
    from weft.jobs.job_sizes import JobSizes
    from weft.jobs.planning import plan, plan_in_job, within_quota

    if job is not None:
        planned = JobSizes(os.environ, job, without_other_jobs(measure_memory()), local)
        click.get_current_context().with_resource(planned.capping_lender())
        return plan_in_job(planned, job.coordinator, remote, replicas)
    url, sizes = plan(coordinator, local, remote, replicas, may_be_alone=mode == "library", has_disk=has_disk)
    if mode == "swap" and remote is None and url is not None:
        return url, within_quota(url, for_swap(sizes))
    return url, sizes


def _region_safe_name(name: str) -> str:
    """A program's name, as far as it can be in the name of a region."""
    return "".join(letter if letter.isascii() and letter.isalnum() else "-" for letter in name)[:32]
