"""Starts a coordinator here and a lender on every node of a Slurm job, runs a command, and stops them again.

The cluster has no files: the journal is in memory, each node serves the secret on a local socket, and lenders spill
to unnamed files. So a shared home directory does not matter, and SIGKILL leaves nothing to clean up. Lenders exit when
their standard input ends, which `srun` ties to this process. They ignore signals, so that the program can still read
its data when Slurm tells it to save them.
"""

import os
import secrets
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Final

import click

from weft import config
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.config.credentials import NO_DATA_DIRECTORY, SECRET_SOCKET
from weft.dataplane.own_address import own_address, own_addresses
from weft.jobs.slurm.allocation import read_components
from weft.jobs.slurm.description import JobDescription
from weft.jobs.slurm.mounts import seal_mount
from weft.jobs.slurm.pool import Pool
from weft.jobs.slurm.processes import START_S, Service, run_command
from weft.runtime.command_failed import CommandFailed
from weft.runtime.secret_socket import serve_secret
from weft.runtime.start_state import keep_child_statuses
from weft.runtime.wrapped_program import Ending

_LISTENING: Final = "weft coordinator listening on "
_PYTHON: Final = (sys.executable, "-P", "-u", "-m")


def run_with_cluster(
    command: Sequence[str], options: Sequence[str], mounts: Sequence[str], interface: str | None
) -> Ending:
    """Run the program, and return how it has ended. `options` are those of `weft.jobs.slurm.lender`."""
    keep_child_statuses()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with ExitStack() as services:
        components = read_components(os.environ)
        env, secret = _private_environment(os.environ), secrets.token_hex(32).encode()
        serve_secret(config.text_of(env, SECRET_SOCKET), secret)
        hosts = _own_hosts(interface)
        port = _start_coordinator(services, env)
        sealed = [f"--mount={seal_mount(one, secret)}" for one in mounts]
        pool = Pool(services, components, [*_PYTHON, "weft.jobs.slurm.lender", *options, *sealed], env)
        address = pool.choose_address([config.join_address(host, port) for host in hosts], secret)
        click.echo(f"weft job: {pool.await_lenders()}", err=True)
        url = f"http://{address}"
        return run_command(command, env | {COORDINATOR: url} | JobDescription.of(components, url, env).variables())


def _private_environment(env: Mapping[str, str]) -> dict[str, str]:
    """The job's environment with a socket for its secret, and without the settings of any other cluster."""
    own = {name: value for name, value in env.items() if name not in OWN_SETTINGS and name != "WEFT_LOOPBACK_EXEMPT"}
    is_on = config.given_encryption(env) is not False
    # A job ends with any of its machines, so a second replica would save nothing.
    return (
        {"WEFT_REPLICAS": "1"}
        | own
        | {SECRET_SOCKET: f"weft-job-{secrets.token_hex(16)}", "WEFT_ENCRYPTION": "on" if is_on else "off"}
    )


def _own_hosts(interface: str | None) -> list[str]:
    """The addresses for the other nodes. The hostname's is first, since the default route may leave the cluster."""
    if interface is None:
        hosts = own_addresses() or ["127.0.0.1"]
        with suppress(OSError):
            named = socket.gethostbyname(socket.gethostname())
            hosts.sort(key=lambda host: host != named)
        return hosts
    if (address := own_address(interface)) is None:
        raise CommandFailed(f"{socket.gethostname()} has no address on interface {interface}; see `ip address`")
    return [address]


def _start_coordinator(services: ExitStack, env: Mapping[str, str]) -> int:
    """Start it on a free port, and return that."""
    flags = ("--memory", "--host", config.every_address(), "--port", "0", "--data-dir", str(NO_DATA_DIRECTORY))
    command = [*_PYTHON, "weft.coordinator", *flags]
    coordinator = Service("the coordinator", command, env, shown="weft coordinator: ", is_shielded=True)
    services.callback(coordinator.kill)
    return int(coordinator.line_with((_LISTENING,), START_S, awaited="the coordinator").rpartition(":")[2])
