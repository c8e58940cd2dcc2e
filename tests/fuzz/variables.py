"""Every documented variable, through all readers of settings. An input is lines of `NAME=VALUE`."""

import os
import tomllib
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from tests.fuzz.running import Parser
from weft import config
from weft.agent.cloud_settings import read_cloud
from weft.agent.settings import MachineMemory, read_settings
from weft.config import availability, committee, coordinator, layers, service_environment
from weft.jobs.slurm.description import JobDescription, read_job
from weft.jobs.slurm.tasks import read_tasks
from weft.model.errors import WeftError
from weft.runtime.command_failed import CommandFailed

_SECTIONS = tomllib.loads((Path(__file__).parents[1] / "house/variables.toml").read_text()).values()
_NAMES = {name for section in _SECTIONS for name in section} - set(service_environment._PATHS)
"""Without paths, which would lead out of the fuzzer's directory."""
_VALUES = ("1", "on", "http://127.0.0.1:8080", "127.0.0.1:8080", "1MiB", "t" * 40)
_JOB = JobDescription(coordinator="http://a:1", node_count=2, allocated=[(1024, "n[1-2]")], task=".")
_MEMORY = MachineMemory(total_bytes=1 << 32, available_bytes=1 << 31)
_RELATED = (
    f"DA_RPC_URL=http://a:1\nDA_NAMESPACE={'00' * 19}{'ab' * 10}\nDA_AUTH_TOKEN=t\nDA_TIMEOUT_MS=100\nDA_NETWORK=mocha",
    "ORCHESTRATORD_CLOUD_PROFILE=true\nORCHESTRATORD_NODE_TIMEOUT_MS=30000\nHEARTBEAT_INTERVAL_SECS=5",
    "ORCHESTRATORD_URL=http://127.0.0.1:1\nPOOL_MANAGERD_ADDRESS=http://a:2\nWATCH_INTERVAL_MS=100",
    "WEFT_PEERS=http://a:1,http://b:1,http://c:1\nWEFT_RECEIPT_THRESHOLD=2",
    "SLURM_STEP_NODELIST=n[1-2]\nSLURM_STEP_TASKS_PER_NODE=2(x2)\nSLURM_PROCID=1\nSLURM_STEP_ID=0",
    "WEFT_JOB=" + _JOB.variables()["WEFT_JOB"],
)
_READERS: dict[str, Callable[[Mapping[str, str]], object]] = {
    "coordinator": config.read_coordinator_settings,
    "profile": coordinator.read_profile,
    "availability": availability.read_availability_policy,
    "committee": committee.read_committee_settings,
    "layers": layers.read_layer_settings,
    "node": partial(read_settings, hostname="a", cpu_count=2, memory=_MEMORY, objects="none"),
    "engines": partial(read_cloud, node_id="a"),
    "coordinators": config.coordinator_urls,
    "token": config.client_token,
    "replicas": partial(config.replicas_of_new_data, given=None),
    "rdma": config.rdma_choice,
    "service": config.settings_of,
    "job": lambda env: (read_job(env, "http://a:1") or _JOB).allocated_bytes("n1"),
    "tasks": partial(read_tasks, job=_JOB, node="n1"),
}


def parsers() -> list[Parser]:
    inputs = [*(f"{name}={value}" for name in sorted(_NAMES) for value in _VALUES), *_RELATED]
    return [_parser(name, partial(_read, read), [text.encode() for text in inputs]) for name, read in _READERS.items()]


def _parser(name: str, read: Callable[[bytes], object], inputs: list[bytes]) -> Parser:
    """Its seeds are the inputs that it accepts, and that change its result."""
    seeds, default = [], read(b"")
    for content in inputs:
        with suppress(WeftError, CommandFailed):
            seeds += [content] if read(content) != default else []
    return Parser(name, read, seeds or [b"WEFT_RDMA=off"])


def _read(read: Callable[[Mapping[str, str]], object], content: bytes) -> object:
    lines = os.fsdecode(content.replace(b"\0", b"")).split("\n")
    given = {name: value for name, _, value in (line.partition("=") for line in lines)}
    paths = dict.fromkeys(service_environment._PATHS, "") | {"XDG_DATA_HOME": "", "WEFT_DATA_DIR": str(Path.cwd())}
    return read({"WEFT_SECRET": "7b" * 32, **given, **paths})
