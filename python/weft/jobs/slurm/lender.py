"""`python -m weft.jobs.slurm.lender`: one node's part of `weft job`. It lends memory until its standard input ends."""

import os
import secrets
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

import click
from nacl.public import PrivateKey, PublicKey, SealedBox

from weft import config
from weft.client.regions.holder_lock import all_abandoned, forget, remove_empty_folders
from weft.config.credentials import NO_DATA_DIRECTORY, SECRET_SOCKET
from weft.dataplane import measure_memory
from weft.jobs.slurm.allocation import expand_hosts
from weft.jobs.slurm.mounts import mount_until, unseal_mount
from weft.jobs.slurm.processes import FOR_PROGRAM, Service
from weft.model.constants import MIB
from weft.model.errors import WeftError
from weft.model.sizes import format_size
from weft.model.stripes import STRIPE_BYTES
from weft.runtime.command_failed import CommandFailed
from weft.runtime.lending_caps import caps_socket_name
from weft.runtime.private_process import forbid_core_dumps
from weft.runtime.readable import is_readable
from weft.runtime.secret_socket import serve_secret

READY: Final = "weft lender ready: "
REACHED: Final = "weft lender reached the coordinator: "
UNREACHED: Final = "weft lender cannot reach the coordinator: "
ACCEPTED: Final = "accepted"
"""Standard input has addresses of the coordinator to try, a `sealed_line` for each lender, and then this word."""
_SEALED: Final = "sealed "
FAILED: Final = "weft lender failed: "
_START_S: Final = 300.0
_CONNECT_S: Final = 10.0
"""Allows for three lost SYNs when many nodes connect at once."""
_LOOK_S: Final = 1.0
_PORTS: Final = range(20_000, 31_000)
"""Where the search for a free port begins, at random. It ends below the kernel's ephemeral ports."""
_PORTS_TRIED: Final = 1_000


@click.command()
@click.option("--lend", type=int)
@click.option("--interface")
@click.option("--allocated", multiple=True, metavar="MIB:HOSTS")
@click.option("--mount", "mounts", multiple=True)
@click.option("--ttl", type=float, required=True)
@click.option("--immutable", is_flag=True)
def lender(
    lend: int | None,
    interface: str | None,
    allocated: tuple[str, ...],
    mounts: tuple[str, ...],
    ttl: float,
    immutable: bool,
) -> None:
    """Run a node. It is not drained on exit, because the whole cluster shuts down."""
    # `scancel --signal` reaches every step, and those are meant for the user's program.
    signal.pthread_sigmask(signal.SIG_BLOCK, FOR_PROGRAM)
    name = config.text_of(os.environ, "SLURMD_NODENAME") or socket.gethostname()
    port, abandoned_before, node = secrets.choice(_PORTS), set(all_abandoned()), None
    try:
        lent_bytes = _lent_bytes(name, allocated, lend)
        flags = ["--name", name, "--lend", str(lent_bytes), "--objects", "none", "--drain-ms", "0"]
        flags += ["--port-first", str(port), "--port-last", str(port + _PORTS_TRIED)]
        flags += [] if interface is None else ["--host", interface]
        if (address := _agree_on_address(name)) is None:
            return
        secret = config.require_secret(os.environ)
        flags += ["--caps-socket", caps_socket_name(secret, name)]
        env = {**os.environ, "WEFT_DATA_DIR": str(NO_DATA_DIRECTORY)}
        flags += ["--coordinator", url := f"http://{config.join_address(*address)}"]
        node = Service("the node", [sys.executable, "-P", "-u", "-m", "weft.agent", *flags], env, is_shielded=True)
        node.line_with((f"weft node {name} lending ",), _START_S, awaited=f"the node on {name}")
        with ExitStack() as stack:
            for mount in mounts:
                mount_until(stack, unseal_mount(mount, secret), url, ttl, immutable)
            click.echo(f"{READY}{name} {lent_bytes}")
            _await_end(address)
    except (CommandFailed, WeftError) as error:
        click.echo(f"{FAILED}{name}: {error.message}")
        sys.exit(1)
    finally:
        if node is not None:
            node.kill()
        # The lock files of programs that were killed. For another cluster's, the lease then decides.
        for key in set(all_abandoned()) - abandoned_before:
            forget(key)
        remove_empty_folders()


def sealed_line(public_key: str, secret: bytes) -> str:
    """The secret for the lender that has reported this key. Slurm does not encrypt a step's input."""
    return f"{_SEALED}{public_key} {SealedBox(PublicKey(bytes.fromhex(public_key))).encrypt(secret).hex()}"


def _agree_on_address(name: str) -> tuple[str, int] | None:
    """Report which addresses this node reaches, and return the one that all do. None if there is none.

    Also receives the secret, and serves it to this node's processes from then on.
    """
    address, key = None, PrivateKey.generate()
    public_key = bytes(key.public_key).hex()
    while line := sys.stdin.readline().strip():
        if line == ACCEPTED:
            return address
        if line.startswith(_SEALED):
            _, recipient, box = line.split()
            if recipient == public_key:
                serve_secret(config.text_of(os.environ, SECRET_SOCKET), SealedBox(key).decrypt(bytes.fromhex(box)))
            continue
        address = config.split_address(line, "the coordinator's address")
        if (error := _try_connecting(address)) is None:
            click.echo(f"{REACHED}{name} {public_key}")
        else:
            click.echo(f"{UNREACHED}{name}: {error.strerror or error}")
    return None


def _await_end(coordinator: tuple[str, int]) -> None:
    """Wait for the end of standard input. That never comes if Slurm has killed `srun` along with the job script."""
    while not is_readable(sys.stdin, _LOOK_S):
        if signal.SIGTERM in signal.sigpending() and isinstance(_try_connecting(coordinator), ConnectionRefusedError):
            return


def _try_connecting(address: tuple[str, int]) -> OSError | None:
    try:
        socket.create_connection(address, _CONNECT_S).close()
    except OSError as error:
        return error
    return None


def _lent_bytes(name: str, allocated: Sequence[str], wanted: int | None) -> int:
    """At most the job's memory on this node, whether a cgroup enforces that or not. Raises CommandFailed."""
    amounts = (one.split(":", 1) for one in allocated)
    limit = min(
        [measure_memory().total_bytes, *(int(mib) * MIB for mib, hosts in amounts if name in expand_hosts(hosts))]
    )
    if wanted is not None and wanted > limit:
        raise CommandFailed(
            f"--lend {format_size(wanted)} exceeds the job's {format_size(limit)} on that node; lend less, or raise "
            "--mem"
        )
    return limit * 7 // 8 // STRIPE_BYTES * STRIPE_BYTES if wanted is None else wanted


if __name__ == "__main__":
    forbid_core_dumps()
    lender()
