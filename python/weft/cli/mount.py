"""`weft mount`: regions and objects as files, for any program."""

import signal
import sys
import threading
from contextlib import ExitStack
from types import FrameType
from typing import Final

import click

from weft import config
from weft.api.client.coordinator_api import TIMEOUT_S
from weft.cli.connection import connect
from weft.cli.datasets import cache_option, immutable_option, ttl_option
from weft.cli.failure import failures_as_sentences
from weft.cli.options import coordinator_option
from weft.client.datasets.dataset import DEFAULT_CACHE, DEFAULT_TTL_S
from weft.frontends.mount import mount as show_files
from weft.frontends.mount import mount_source
from weft.frontends.mount.obstacles import find_mount_obstacle
from weft.frontends.mount.sources import open_dataset, source_errors
from weft.model.escaping import quote_word
from weft.model.url_redaction import redact
from weft.runtime.command_failed import CommandFailed
from weft.runtime.detach import detach
from weft.runtime.private_process import forbid_core_dumps

WITHOUT_MOUNT: Final = "fsspec reads cached datasets as `weftcache::URL`, and objects as `weft://NAME`"
_LOOKED_S = 0.5


@click.command("mount")
@click.argument("what", nargs=-1, required=True, metavar="[NAME] FOLDER")
@click.option(
    "--allow-other", is_flag=True, help="Allow access by other users and containers, subject to file permissions."
)
@click.option("-d", "--background", is_flag=True, help="Return once mounted; `umount FOLDER` unmounts.")
@click.option(
    "--source", metavar="FOLDER|URL", help="Show this folder or fsspec URL, read-only, and cache it in the pool."
)
@cache_option
@ttl_option
@immutable_option
@coordinator_option
def mount(
    what: tuple[str, ...],
    allow_other: bool,
    background: bool,
    source: str | None,
    cache: str,
    ttl: float,
    immutable: bool,
    coordinator: str | None,
) -> None:
    """Mount regions and objects, or a cached dataset, as files (FUSE), until Ctrl-C or `umount`.

    FOLDER contains `regions/` and `objects/`; with NAME, only that region, or the objects with that name prefix. `cp`,
    `cat` and `mmap` work on them. On close, a file copied into `objects/` becomes an object, and one in `regions/` a
    sealed region.
    """
    if not what[-1]:
        raise click.UsageError("the name of the folder is empty; to mount on the current directory, pass .")
    if len(what) > 2:
        raise click.UsageError(f"mount takes a name and a folder, not {len(what)} arguments")
    if source is not None and len(what) == 2:
        raise click.UsageError("with --source, give only the folder to mount on")
    if source is None and (cache, ttl, immutable) != (DEFAULT_CACHE, DEFAULT_TTL_S, False):
        raise click.UsageError("--cache, --ttl and --immutable need --source")
    with failures_as_sentences():
        name, folder = what[0] if len(what) == 2 else None, config.parse_path(what[-1], "FOLDER")
    if (obstacle := find_mount_obstacle()) is not None:
        raise CommandFailed(f"`weft mount` does not work here: {obstacle}. Without a mount, {WITHOUT_MOUNT}")
    forbid_core_dumps()
    ready = detach() if background else None
    ended = threading.Event()

    def end(_signal: int, _frame: FrameType | None) -> None:
        ended.set()

    with failures_as_sentences(), ExitStack() as stack:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, end)
        if source is None:
            # Programs that use the files wait as long as those that use the library.
            cluster = stack.enter_context(connect(coordinator, TIMEOUT_S))
            mounted = stack.enter_context(show_files(cluster, folder, name, allow_other=allow_other))
        else:
            with source_errors(source):
                dataset, root = open_dataset(source, coordinator, cache, ttl, immutable)
                mounted = stack.enter_context(mount_source(dataset, root, folder, allow_other=allow_other))
        keys = "" if background else "Ctrl-C or "
        shown = redact(source) if source else name or "regions/ and objects/"
        click.echo(f"{folder} shows {shown}; {keys}`umount {quote_word(folder)}` unmounts it")
        sys.stdout.flush()
        if ready is not None:
            ready()
        while not ended.wait(_LOOKED_S) and not mounted.is_over:
            pass
        if not mounted.unmount():
            raise CommandFailed(f"{folder} is unmounted, but a program still has one of its files open")
