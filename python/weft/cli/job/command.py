"""`weft job` starts a coordinator here and a lender on every node of a Slurm job, runs a command, and stops them again.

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
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import Final

import click

from weft import config
from weft.cli.datasets import immutable_option, ttl_option
from weft.cli.demo.cluster import COORDINATOR, OWN_SETTINGS
from weft.cli.failure import CommandFailed, failures_as_sentences
from weft.cli.job.allocation import read_components
from weft.cli.job.description import JobDescription
from weft.cli.job.mounts import parse_mount
from weft.cli.job.pool import Pool
from weft.cli.job.processes import START_S, Service, run_command
from weft.config.credentials import SECRET_SOCKET
from weft.dataplane.own_address import own_address, own_addresses
from weft.model.sizes import parse_size
from weft.runtime.secret_socket import serve_secret
from weft.runtime.start_state import keep_child_statuses

_LISTENING: Final = "weft coordinator listening on "
_PYTHON: Final = (sys.executable, "-P", "-u", "-m")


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
    keep_child_statuses()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with failures_as_sentences(), ExitStack() as services:
        components = read_components(os.environ)
        options = [] if lend is None else ["--lend", str(parse_size(lend))]
        options += [] if interface is None else ["--interface", interface]
        options += [f"--mount={parse_mount(one)}" for one in mounts] + [f"--ttl={ttl}"] + ["--immutable"] * immutable
        env, secret = _private_environment(os.environ), secrets.token_hex(32).encode()
        serve_secret(env[SECRET_SOCKET], secret)
        hosts = _own_hosts(interface)
        port = _start_coordinator(services, env)
        pool = Pool(services, components, [*_PYTHON, "weft.cli.job.lender", *options], env)
        address = pool.choose_address([config.join_address(host, port) for host in hosts], secret)
        click.echo(f"weft job: {pool.await_lenders()}", err=True)
        url = f"http://{address}"
        ending = run_command(command, env | {COORDINATOR: url} | JobDescription.of(components, url, env).variables())
    ending.exit()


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
    flags = ("--memory", "--host", config.every_address(), "--port", "0", "--data-dir", tempfile.gettempdir())
    command = [*_PYTHON, "weft.coordinator", *flags]
    coordinator = Service("the coordinator", command, env, shown="weft coordinator: ", is_shielded=True)
    services.callback(coordinator.kill)
    return int(coordinator.line_with((_LISTENING,), START_S, awaited="the coordinator").rpartition(":")[2])
