"""`weft job` starts a coordinator here and a lender on every node of a Slurm job, runs a command, and stops them again.

The cluster has no files: the journal is in memory, the secret is in the environment, and lenders spill to unnamed
files. So a shared home directory does not matter, and SIGKILL leaves nothing to clean up. Lenders exit when their
standard input ends, which `srun` ties to this process.
"""

import os
import secrets
import signal
import socket
import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import Final

import click

from weft import config
from weft.cli.demo.cluster import COORDINATOR, OWN_SETTINGS
from weft.cli.failure import CommandFailed, failures_as_sentences
from weft.cli.job.lender import FAILED, READY
from weft.cli.job.processes import Service, run_command
from weft.dataplane.own_address import own_address, own_addresses
from weft.model.sizes import parse_size

_START_S: Final = 600.0
"""For each of the two steps. Python can take minutes to load from a busy shared file system."""
_LISTENING: Final = "weft coordinator listening on "
_PYTHON: Final = (sys.executable, "-P", "-u", "-m")


@click.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED, metavar="-- PROGRAM [ARGUMENT]...")
@click.option("--lend", metavar="SIZE", help="Maximum memory to lend per node; by default 7/8 of the job's allocation.")
@click.option("--interface", metavar="NAME", help="The network interface to use on every node, such as ib0.")
def job(command: tuple[str, ...], lend: str | None, interface: str | None) -> None:
    """Run a program in a Slurm job, with a private, encrypted cluster on the job's nodes.

    Put it in the job script, without srun. The program and its job steps find the cluster through their environment.
    Exits with the program's status.
    """
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with failures_as_sentences(), ExitStack() as services:
        node_count = _node_count(os.environ)
        options = [] if lend is None else ["--lend", str(parse_size(lend))]
        options += [] if interface is None else ["--interface", interface]
        env = _private_environment(os.environ)
        host = _own_host(interface)
        port = _start_coordinator(services, env)
        env |= {COORDINATOR: f"http://{config.join_address(host, port)}"}
        lenders = Service("srun", [*_srun(node_count), *_PYTHON, "weft.cli.job.lender", *options], env)
        services.callback(lenders.close_input)
        for _ in range(node_count):
            if (line := lenders.line_with((READY, FAILED), _START_S)).startswith(FAILED):
                raise CommandFailed(f"a lender did not start: {line.removeprefix(FAILED)}")
        status = run_command(command, env)
    sys.exit(status)


def _node_count(env: Mapping[str, str]) -> int:
    """Raises CommandFailed outside a job, and in a step of several tasks, each of which would start a cluster."""
    if not config.text_of(env, "SLURM_JOB_ID"):
        raise CommandFailed("this is not a Slurm job; use it under sbatch or salloc, or start a cluster with `weft up`")
    if config.count_of(env, "SLURM_STEP_NUM_TASKS", 1) > 1:
        raise CommandFailed("every task would start its own cluster; use `weft job -- srun PROGRAM` instead")
    return config.count_of(env, "SLURM_JOB_NUM_NODES", 1)


def _private_environment(env: Mapping[str, str]) -> dict[str, str]:
    """The job's environment with a new secret, and without the settings of any other cluster."""
    own = {name: value for name, value in env.items() if name not in OWN_SETTINGS and name != "WEFT_LOOPBACK_EXEMPT"}
    is_on = config.given_encryption(env) is not False
    return own | {"WEFT_SECRET": secrets.token_hex(32), "WEFT_ENCRYPTION": "on" if is_on else "off"}


def _own_host(interface: str | None) -> str:
    """The address for the other nodes: that of the hostname, since the default route may lead out of the cluster."""
    if interface is None:
        with suppress(OSError):
            if (named := socket.gethostbyname(socket.gethostname())) in own_addresses():
                return named
        return own_address() or "127.0.0.1"
    if (address := own_address(interface)) is None:
        raise CommandFailed(f"{socket.gethostname()} has no address on interface {interface}; see `ip address`")
    return address


def _start_coordinator(services: ExitStack, env: Mapping[str, str]) -> int:
    """Start it on a free port, and return that."""
    flags = ("--memory", "--host", config.every_address(), "--port", "0", "--data-dir", tempfile.gettempdir())
    coordinator = Service("the coordinator", [*_PYTHON, "weft.coordinator", *flags], env, shown="weft coordinator: ")
    services.callback(coordinator.terminate)
    return int(coordinator.line_with((_LISTENING,), _START_S).rpartition(":")[2])


def _srun(node_count: int) -> list[str]:
    """One task on each node, which shares the job's CPUs and memory with the program's own steps."""
    return [
        *("srun", "--job-name=weft", f"--nodes={node_count}", f"--ntasks={node_count}", "--ntasks-per-node=1"),
        *("--overlap", "--cpu-bind=none", "--mpi=none", "--export=ALL", "--input=all", "--quiet"),
        # The loss of one lender must not end the others.
        *("--no-kill", "--kill-on-bad-exit=0", "--wait=0"),
    ]
