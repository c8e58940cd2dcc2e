"""What Slurm has allocated to this job: its components, their nodes, and the memory on each node."""

import itertools
import math
import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from weft import config
from weft.runtime.command_failed import CommandFailed

_ASK_S: Final = 30.0
"""Three times Slurm's default MessageTimeout."""
_NODES_LINE: Final = re.compile(r"^[ \t]+Nodes=(\S+) CPU_IDs=\S* Mem=(\d{1,18})\b", re.MULTILINE)
_HOSTS: Final = re.compile(r"(?:[^,\[]|\[[^\]]*\])+")
_SPAN: Final = r"\d{1,18}(?:-\d{1,18})?"
_HOST_LIST: Final = re.compile(rf"(?:[^\[]|\[{_SPAN}(?:,{_SPAN})*+\])*+")
_COUNTS: Final = re.compile(r"(\d{1,18})(?:\(x(\d{1,18})\))?")
_NAME_LENGTH_MAX: Final = 256
NODES_MAX: Final = 200_000
"""More than the largest supercomputer has."""


class Component(NamedTuple):
    """A job, or one component of a heterogeneous job.

    `group` is its number there, or None. `hosts_by_mib` has a host list for each amount of memory, and lacks the nodes
    for which Slurm states none.
    """

    group: int | None
    node_count: int
    hosts_by_mib: Mapping[int, str]


def read_components(env: Mapping[str, str]) -> list[Component]:
    """Raises CommandFailed outside a job, and in a step of several tasks, each of which would start a cluster."""
    if not config.text_of(env, "SLURM_JOB_ID"):
        raise CommandFailed("this is not a Slurm job; use it under sbatch or salloc, or start a cluster with `weft up`")
    if config.count_of(env, "SLURM_STEP_NUM_TASKS", 1) > 1 and not _is_interactive(env):
        raise CommandFailed("every task would start its own cluster; use `weft job -- srun PROGRAM` instead")
    count = config.count_of(env, "SLURM_HET_SIZE", 1)
    return [_read_component(env, group if count > 1 else None) for group in range(count)]


def is_ending(env: Mapping[str, str]) -> bool:
    """Whether Slurm is terminating the job: it was cancelled or preempted, or has reached its time limit."""
    job_id = config.text_of(env, "SLURM_JOB_ID")
    # The ID of a job array also selects the other members.
    return (
        f"{job_id} COMPLETING" in _ask(env, "squeue", "--noheader", "--format=%A %T", f"--jobs={job_id}").splitlines()
    )


def expand_hosts(hosts: str) -> Iterator[str]:
    """The names in a host list such as `ada,rack[1-2]n[08-10,12]`. Raises CommandFailed."""
    if not _HOST_LIST.fullmatch(hosts):
        raise _bad_list(hosts)
    count = 0
    for pattern in _HOSTS.findall(hosts):
        parts = re.split(r"\[(.*?)\]", pattern)
        spans = [[_span(text) for text in part.split(",")] for part in parts[1::2]]
        count += math.prod(sum(len(numbers) for numbers, _ in one) for one in spans)
        if count > NODES_MAX or sum(map(len, parts[::2])) + len(spans) > _NAME_LENGTH_MAX:
            raise _bad_list(hosts)
        choices = [[str(number).zfill(width) for numbers, width in one for number in numbers] for one in spans]
        for chosen in itertools.product(*choices):
            yield parts[0] + "".join(map(str.__add__, chosen, parts[2::2], strict=True))


def expand_counts(counts: str) -> list[int]:
    """The number for each node in a list such as `4(x2),1`. Raises CommandFailed."""
    runs = [(int(count), int(times or 1)) for count, times in _COUNTS.findall(counts)]
    if sum(times for _, times in runs) > NODES_MAX:
        raise _bad_list(counts)
    return [count for count, times in runs for _ in range(times)]


def _span(text: str) -> tuple[range, int]:
    """The numbers of `08-10`, and their width. Like Slurm's own, such a range is never empty."""
    first, _, last = text.partition("-")
    return range(int(first), max(int(first), int(last or first)) + 1), len(first)


def _bad_list(text: str) -> CommandFailed:
    return CommandFailed(
        f"{text!r} is not a Slurm list of at most {NODES_MAX:,} nodes; leave the SLURM_ variables as Slurm sets them"
    )


def _is_interactive(env: Mapping[str, str]) -> bool:
    """Whether this is the shell of `srun --pty`. Only the first task has the terminal; the other shells exit."""
    if "SLURM_PTY_PORT" not in env or config.text_of(env, "SLURM_PROCID") != "0":
        return False
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_CLOEXEC))
    except OSError:
        return False  # A step that was started from such a shell inherits the variable.
    return True


def _read_component(env: Mapping[str, str], group: int | None) -> Component:
    if group is not None:
        suffix = f"_HET_GROUP_{group}"
        own = {name.removesuffix(suffix): value for name, value in env.items() if name.endswith(suffix)}
        # The variables without a suffix describe the first component.
        own = {**env, **own} if group == 0 else own
    else:
        own = dict(env)
    job_id = config.text_of(own, "SLURM_JOB_ID")
    hosts: dict[int, list[str]] = {}
    for names, mib in _allocated_mib(env, job_id) or _requested_mib(own):
        hosts.setdefault(mib, []).append(names)
    by_mib = {mib: ",".join(names) for mib, names in hosts.items() if mib}
    return Component(group, config.count_of(own, "SLURM_JOB_NUM_NODES", 1), by_mib)


def _allocated_mib(env: Mapping[str, str], job_id: str) -> list[tuple[str, int]]:
    """The controller's figures, which hold however the memory was requested. Empty if it does not allocate memory."""
    # The ID of a heterogeneous job or of a job array also selects the other members.
    records = re.split(r"^(?=JobId=)", _ask(env, "scontrol", "--details", "show", "job", job_id), flags=re.MULTILINE)
    own = next((record for record in records if record.startswith(f"JobId={job_id} ")), "")
    return [(names, int(mib)) for names, mib in _NODES_LINE.findall(own) if int(mib)]


def _requested_mib(env: Mapping[str, str]) -> list[tuple[str, int]]:
    hosts = config.text_of(env, "SLURM_JOB_NODELIST")
    if per_node := config.count_of(env, "SLURM_MEM_PER_NODE", 0, lowest=0):
        return [(hosts, per_node)]
    per_cpu = config.count_of(env, "SLURM_MEM_PER_CPU", 0, lowest=0)
    cpu_counts = expand_counts(config.text_of(env, "SLURM_JOB_CPUS_PER_NODE"))
    return [(name, per_cpu * count) for name, count in zip(expand_hosts(hosts), cpu_counts, strict=False)]


def _ask(env: Mapping[str, str], *command: str) -> str:
    """The output of a Slurm command; empty if it fails, since some sites restrict them."""
    # These variables would filter or reformat the output.
    plain = {name: value for name, value in env.items() if not name.startswith(("SQUEUE_", "SCONTROL_"))}
    try:
        return subprocess.run(  # noqa: S603 - Slurm's own commands
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            env=plain,
            timeout=_ASK_S,
            check=False,
        ).stdout
    except OSError, subprocess.TimeoutExpired:
        return ""
