"""`weft mount`: regions and objects as files, for any program."""

import os
import shutil
import signal
import sys
import threading
from pathlib import Path
from types import FrameType
from typing import Final

import click

from weft.cli.connection import connect, coordinator_option
from weft.cli.detach import detach
from weft.cli.failure import CommandFailed
from weft.client.mount import mount as show_files
from weft.coordinator_client.coordinator_api import PATIENCE_S
from weft.runtime.privileges import may_administer

_LOOKED_S = 0.5
_FUSE: Final = "/dev/fuse"


@click.command("mount")
@click.argument("what", nargs=-1, required=True, metavar="[NAME] FOLDER")
@click.option(
    "--allow-other", is_flag=True, help="Let other users, and containers, use the files, as far as permissions allow."
)
@click.option("-d", "--background", is_flag=True, help="Return when the files are there; `umount FOLDER` removes them.")
@coordinator_option
def mount(what: tuple[str, ...], allow_other: bool, background: bool, coordinator: str | None) -> None:
    """Show regions and objects as files, until Ctrl-C or `umount`.

    FOLDER then has `regions/` and `objects/`; with a NAME, only the region of that name, or the objects whose names
    begin with it. `cp`, `cat` and `mmap` work on them. A file that is copied into `objects/` becomes an object when
    it is closed, and one in `regions/` a sealed region.
    """
    if len(what) > 2:
        raise click.UsageError(f"mount takes a name and a folder, not {len(what)} arguments")
    name, folder = what[0] if len(what) == 2 else None, Path(what[-1]).expanduser()
    if (obstacle := find_mount_obstacle()) is not None:
        raise CommandFailed(f"`weft mount` does not work here: {obstacle}")
    ready = detach() if background else None
    ended = threading.Event()

    def end(_signal: int, _frame: FrameType | None) -> None:
        ended.set()

    # Programs that use the files wait as long as those that use the library.
    with connect(coordinator, PATIENCE_S) as cluster:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, end)
        with show_files(cluster, folder, name, allow_other=allow_other) as mounted:
            keys = "" if background else "Ctrl-C or "
            click.echo(f"{folder} shows {name or 'regions/ and objects/'}; {keys}`umount {folder}` ends this")
            sys.stdout.flush()
            if ready is not None:
                ready()
            while not ended.wait(_LOOKED_S) and not mounted.is_over:
                pass
            if not mounted.unmount():
                raise CommandFailed(f"{folder} is unmounted, and some program still has a file of it open")


def find_mount_obstacle() -> str | None:
    """The first thing that `weft mount` lacks, with its remedy; None if there is none."""
    if not os.access(_FUSE, os.R_OK | os.W_OK):
        return f"{_FUSE} is missing, or closed to this user; `modprobe fuse` adds it, and containers need it passed on"
    if os.geteuid() == 0 and not may_administer():
        return "this container may not mount anything; start it with `--privileged`"
    if os.geteuid() != 0 and shutil.which("fusermount3") is None:
        return "`fusermount3` is not installed; it is in the package fuse3, and only root can do without it"
    return None
