"""WEFT_JOB: what `weft job` tells `weft run` about the job, through the environment."""

from collections.abc import Mapping, Sequence
from typing import Final, Self

import msgspec

from weft import config
from weft.api.client.type_info import prepared
from weft.jobs.slurm.allocation import Component, expand_hosts
from weft.model.constants import MIB
from weft.model.decoding import decode_json
from weft.runtime.command_failed import CommandFailed

JOB: Final = "WEFT_JOB"


class JobDescription(msgspec.Struct, frozen=True, kw_only=True):
    """`allocated` has MiB per node, each with a host list. `task` is the `task_of` the process of `weft job`."""

    coordinator: str
    node_count: int
    allocated: list[tuple[int, str]]
    task: str

    @classmethod
    def of(cls, components: Sequence[Component], coordinator: str, env: Mapping[str, str]) -> Self:
        """Describe the job that runs with this environment."""
        return cls(
            coordinator=coordinator,
            node_count=sum(component.node_count for component in components),
            allocated=[pair for component in components for pair in component.hosts_by_mib.items()],
            task=task_of(env),
        )

    def variables(self) -> dict[str, str]:
        """The environment that `read_job` reads."""
        return {JOB: msgspec.json.encode(self).decode()}

    def allocated_bytes(self, node: str) -> int | None:
        """The job's memory on a node; None if Slurm states none."""
        return min((mib * MIB for mib, hosts in self.allocated if node in expand_hosts(hosts)), default=None)


def read_job(env: Mapping[str, str], coordinator: str | None) -> JobDescription | None:
    """The job whose pool is used; None outside `weft job`, and if the user has chosen another cluster."""
    if not (text := config.text_of(env, JOB)):
        return None
    try:
        job = decode_json(text, prepared(JobDescription))
    except msgspec.DecodeError as error:
        raise CommandFailed(f"{JOB} is not as `weft job` sets it ({error}); unset it") from None
    return job if (coordinator or config.coordinator_url(env)).rstrip("/") == job.coordinator else None


def task_of(env: Mapping[str, str]) -> str:
    """Identifies the Slurm task, or batch script, that a process descends from."""
    return f"{config.text_of(env, 'SLURM_STEP_ID')}.{config.text_of(env, 'SLURM_TASK_PID')}"
