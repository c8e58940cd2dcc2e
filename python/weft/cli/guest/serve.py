"""`weft guest serve`: serves the memory of a guest whose VMM connects by itself."""

import signal
from pathlib import Path
from typing import Final, NoReturn

import click

from weft.cli.guest.options import connect_as, ended_by_signals, local_bytes_of, local_option
from weft.cli.options import coordinator_option, replicas_option
from weft.frontends.guest.firecracker import ServedGuest
from weft.model.sizes import parse_size

_ENDING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@click.command()
@click.argument("name")
@click.option("--size", help="The memory size of a new VM.")
@local_option
@click.option(
    "--socket", "path", required=True, type=click.Path(path_type=Path), help="The socket to create for the VMM."
)
@replicas_option
@click.option("--again", is_flag=True, help="Resume a VM after `weft guest save`.")
@click.option("--copy-of", metavar="NAME", help="Start a clone of the VM saved in the sealed region guest/NAME.")
@coordinator_option
def serve(
    name: str,
    size: str | None,
    local: str | None,
    path: Path,
    replicas: int,
    again: bool,
    copy_of: str | None,
    coordinator: str | None,
) -> None:
    """Handle a Firecracker VM's page faults over a socket.

    The VMM uses Firecracker's protocol: set `backend_path` to the socket and backend_type to Uffd. Pages are fetched on
    demand, and are evicted only if the VMM also sends a memfd of the guest memory.
    """
    if sum((size is not None, again, copy_of is not None)) != 1:
        raise click.UsageError("pass one of --size, --again and --copy-of to set the guest's initial memory")
    with connect_as(coordinator, name) as cluster:
        guest = ServedGuest(cluster, name, local_bytes_of(local), lambda text: click.echo(f"weft: {text}"))
        with ended_by_signals(_end, *_ENDING):
            if copy_of is not None:
                guest.copy(path, copy_of)
            elif size is not None:
                guest.begin(path, parse_size(size), replicas)
            else:
                guest.go_on(path)


def _end() -> NoReturn:
    # Another signal would end the clean-up, and the guest's memory would stay in the pool.
    for number in _ENDING:
        signal.signal(number, signal.SIG_IGN)
    raise SystemExit(0)
