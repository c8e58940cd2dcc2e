"""The job step of the lenders: one task on each node, with access to all of the job's memory there.

`srun` reads most of its options from variables too, which describe the tasks of the user's program. Inherited, they
would shrink this step, or make it wait for CPUs and GPUs. The list follows `env_vars` in Slurm's `src/srun/opt.c`.
"""

import re
from collections.abc import Mapping
from typing import Final

from weft.jobs.slurm.allocation import Component

_OF_PROGRAM: Final = re.compile(
    r"""(SLURM|SRUN)_(
        # Tasks, and where they run
        NTASKS | NPROCS | DISTRIBUTION | DIST_PLANESIZE | ARBITRARY_NODELIST | HOSTFILE | CONSTRAINT | OVERCOMMIT
        | SPREAD | USE_MIN_NODES | SEGMENT_SIZE | CONSOLIDATE_SEGMENTS
        # Their resources
        | CPUS_PER | CPU_BIND | CPU_FREQ_REQ | CORE_SPEC | THREAD_SPEC | THREADS_PER_CORE | NCORES | NSOCKETS | HINT
        | MEM | GPU | GPUS | GRES | STEP_GRES | TRES | EXACT | EXCLUSIVE | EXTERNAL_LAUNCHER | RESV_PORTS | MPI_TYPE
        # Their executable, input and output
        | BCAST | COMPRESS | SEND_LIBS | SRUN_MULTI | EXPORT_ENV | INPUT | OUTPUT | ERROR | STDINMODE | STDOUTMODE
        | STDERRMODE | OPEN_MODE | LABELIO | UNBUFFEREDIO | PTY
        # It means --verbose, which srun refuses together with --quiet.
        | DEBUG
        # When they start and are stopped
        | DEPENDENCY | TIMELIMIT | SIGNAL | KILL_BAD_EXIT | OOM_KILL_STEP | WAIT
    )(_|$)""",
    re.VERBOSE,
)


def step_environment(env: Mapping[str, str]) -> dict[str, str]:
    """The environment for `srun`. It keeps what identifies the job, and the site's prologs, containers and plugins."""
    # A variable, because srun before 24.11 refuses the option.
    return {name: value for name, value in env.items() if not _OF_PROGRAM.match(name)} | {"SLURM_OOM_KILL_STEP": "0"}


def step_command(component: Component) -> list[str]:
    """`srun` with its options."""
    count = component.node_count
    return [
        *("srun", "--job-name=weft", f"--nodes={count}", f"--ntasks={count}", "--ntasks-per-node=1"),
        *([] if component.group is None else [f"--het-group={component.group}"]),
        # In a step, --mem=0 means the job's memory on each node. None of it is withheld from the program's steps.
        *("--overlap", "--mem=0", "--gres=none", "--cpu-bind=none", "--mpi=none"),
        *("--export=ALL", "--input=all", "--quiet"),
        # The loss of one lender must not end the others.
        *("--no-kill", "--kill-on-bad-exit=0", "--wait=0"),
    ]
