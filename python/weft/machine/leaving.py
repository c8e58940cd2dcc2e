"""Checks what the cluster would lose if this machine left, before `weft down` ends anything.

Region memory that finds space on other machines is moved there, however long that takes. The person at the terminal
decides about the rest, and also when the coordinator does not answer. A script needs `--force`.
"""

import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from weft import config
from weft.client import Client
from weft.model.errors import ClusterNotFound, NodeNotFound, WeftError
from weft.model.wording import format_count
from weft.runtime.command_failed import CommandFailed
from weft.runtime.progress import progress_bar

_TIMEOUT_S: Final = 5.0
_LOOK_S: Final = 0.2
_STALLED_S: Final = 60.0
"""Memory of which nothing moves for so long, because a lender or a program does not answer, counts as staying here."""
_NAMES_MAX: Final = 5
_EXTENT_NAME: Final = b"/memfd:weft-extent"


def keep_region_memory(pid: int, node_id: str, settings: config.MachineSettings) -> None:
    """Move a node's region memory to others, and ask if some would be lost. `pid` is the process of `weft up`.

    Raises CommandFailed if `weft down` must not go on; the machine then takes part in the cluster as before.
    """
    with Client(settings.url, timeout=_TIMEOUT_S) as client:
        try:
            if not client.show_node_memory(node_id=node_id).alone:
                return
            client.drain_node(node_id=node_id)
            try:
                staying = _move(client, node_id)
                if staying:
                    names = ", ".join(f"{name} ({format_count(count, 'extent')})" for name, count in staying.items())
                    _ask(
                        f"no other machine has capacity for these regions, which would lose data: {names}",
                        "lend more on another machine",
                    )
            except BaseException:
                _resume(client, node_id)
                raise
        except NodeNotFound, ClusterNotFound:
            return  # Its memory belongs to no region any more.
        except WeftError as error:
            if _has_extents(pid):
                _ask(
                    f"this machine holds region data that cannot be migrated and would be lost: {error}",
                    "start the coordinator first",
                )


def keep_objects(node_id: str, settings: config.MachineSettings) -> None:
    """Ask if a machine that leaves its cluster permanently has the only copy of objects. Raises CommandFailed."""
    count = 0
    with Client(settings.url, timeout=_TIMEOUT_S) as client, suppress(WeftError):
        if client.show_cluster().nodes > 1:
            count = client.show_node_memory(node_id=node_id).objects_alone
    if count:
        _ask(
            f"the cluster would lose its only copy of {format_count(count, 'object')}",
            f"copy that to other machines with `weft node drain {node_id} --wait`",
        )


def leave_cluster(pid: int, own: str, settings: config.MachineSettings) -> None:
    """Ask once if anything is lost when this machine goes to another cluster.

    `pid` is the process of `weft up`, and `own` the name of its node.

    Raises CommandFailed if it must not.
    """
    others: list[str] = []
    if settings.coordinator is None:
        with Client(settings.url, timeout=_TIMEOUT_S) as client, suppress(WeftError):
            members = client.show_cluster().members
            others = [str(one.node_id) for one in members if str(one.node_id) != own and one.status != "failed"]
    if not others:
        keep_objects(own, settings)
        keep_region_memory(pid, own, settings)
        return
    _ask(
        f"{', '.join(others[:_NAMES_MAX])}{(' and others' if len(others) > _NAMES_MAX else '')} depend on the "
        "coordinator on this machine, and would lose it",
        "join from those machines first",
    )


def _resume(client: Client, node_id: str) -> None:
    try:
        client.resume_node(node_id=node_id)
    except WeftError as error:
        click.echo(f"weft: this node gets no new work until `weft node resume {node_id}`: {error}", err=True)


def _move(client: Client, node_id: str) -> dict[str, int]:
    """Wait until no more extents of a drained node can move. Returns how many of each region no other node has."""
    held = client.show_node_memory(node_id=node_id)
    total_bytes, changed_s = held.held_bytes, time.monotonic()
    with progress_bar("migrating memory to other machines", total_bytes) as advance:
        while held.alone and held.moving and time.monotonic() < changed_s + _STALLED_S:
            time.sleep(_LOOK_S)
            before, held = held, client.show_node_memory(node_id=node_id)
            advance(total_bytes - held.held_bytes)
            if held != before:
                changed_s = time.monotonic()
    return dict(sorted(held.alone.items()))


def _ask(loss: str, remedy: str) -> None:
    """Ask on a terminal whether to lose this. Raises CommandFailed elsewhere, or if the answer is no."""
    if not sys.stdin.isatty():
        raise CommandFailed(f"{loss}; {remedy}, or discard it with `weft down --force`")
    click.echo(f"weft: {loss}", err=True)
    if not click.confirm("Stop Weft on this machine anyway?", err=True):
        raise CommandFailed("weft is still up on this machine")


def _has_extents(pid: int) -> bool:
    """Whether a process that `weft up` started has memory of regions, as the kernel lists it."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return any(_EXTENT_NAME in Path(f"/proc/{child}/maps").read_bytes() for child in children)
    except OSError:
        return True  # It cannot be ruled out.
