"""Sets up a program's memory and removes it again: the control group, the file server and the swap area.

A process of its own, started by `weft run`. Standard input ends when `weft run` has ended, for whatever reason;
standard output tells it when the program can start.
"""

import contextlib
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from weft.jobs.swap import swap_area
from weft.jobs.swap.control_group import ControlGroup
from weft.jobs.swap.helper_processes import SWAP_FILE, Setting
from weft.jobs.swap.leftovers import alone, delete_region, described, remove_leftovers
from weft.jobs.swap.locked_memory import stay_in_memory, write_pages_out
from weft.jobs.swap.zswap import zswap_limit_bytes
from weft.model.sizes import format_size

READY: Final = "ready"
OUTGROWN: Final = 3
"""The status after the program needed more memory than it was given; this process has said so."""
_SERVER_ENDS_S: Final = 90.0
# How often to look whether a program needs too much memory, where the kernel does not report it: control groups of
# version 2 only slow the program down.
_LOOKED_S: Final = 1.0
_NO_FLUSHER: Final = (
    "weft: swapping can deadlock if this whole machine runs out of memory, because the kernel refused "
    "PR_SET_IO_FLUSHER; grant CAP_SYS_RESOURCE, on Linux 5.6 or newer, to prevent that"
)


def keep(setting: Setting) -> int:
    """Set up the memory, wait until `weft run` or the file server ends, and remove everything. Returns the status."""
    with alone() as is_alone:
        if not is_alone:
            print(  # noqa: T201 - `weft run` prints it
                "another `weft run` is swapping on this machine, and the programs would share remote memory; wait "
                "until it exits, or run both together: `weft run --swap -- sh -c 'FIRST & SECOND; wait'`",
                flush=True,
            )
            return 1
        remove_leftovers()
        return _keep(setting)


def _keep(setting: Setting) -> int:
    # The file server inherits this.
    if not (is_flusher := write_pages_out()):
        print(_NO_FLUSHER, file=sys.stderr, flush=True)  # noqa: T201
    with _file_server(setting) as server, described(setting):
        assert server.stdin is not None, "it is a pipe"
        assert server.stdout is not None, "it is a pipe"
        server.stdin.write("begin\n")
        server.stdin.flush()
        if (answer := server.stdout.readline().strip()) != READY:
            print(answer or "the process that serves the program's memory has exited", flush=True)  # noqa: T201
            return 1
        group = ControlGroup(Path(setting.group))
        group.make(setting.local_bytes, zswap_limit_bytes(setting.local_bytes) if is_flusher else 0)
        swap_area.begin(setting.mount_folder / SWAP_FILE)
        shortage = group.watch()
        print(READY, flush=True)  # noqa: T201 - `weft run` waits for it
        watched = [sys.stdin, server.stdout, *([] if shortage is None else [shortage])]
        while True:
            ready, _, _ = select.select(watched, [], [], _LOOKED_S if shortage is None else None)
            if sys.stdin in ready or server.stdout in ready:
                return 0 if sys.stdin in ready else 1
            if shortage is None:
                is_short = group.used_bytes > setting.local_bytes
            else:
                is_short = not group.ease(shortage, setting.local_bytes)
            if is_short and swap_area.are_full():
                sizes = f"--local {format_size(setting.local_bytes)} and --remote {format_size(setting.remote_bytes)}"
                print((f"weft: the program needs more memory than {sizes} allow"), file=sys.stderr, flush=True)  # noqa: T201
                return OUTGROWN


@contextlib.contextmanager
def _file_server(setting: Setting) -> Iterator[subprocess.Popen[str]]:
    """The process that serves the swap file. It begins with a line on its standard input, and ends when that does."""
    server = setting.start("weft.jobs.swap.swap_file_server")
    assert server.stdin is not None, "it is a pipe"
    try:
        yield server
    finally:
        with contextlib.suppress(OSError):
            server.stdin.close()
        try:
            status = server.wait(_SERVER_ENDS_S)
        except subprocess.TimeoutExpired:
            server.kill()
            status = server.wait()
        if status != 0:
            delete_region(setting)


def main() -> int:
    """Keep the memory that the setting on the command line describes."""
    stay_in_memory()
    # Ctrl-C in the terminal is for the program, and so are the end of the terminal and signals to a whole job.
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTERM, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    try:
        return keep(Setting.parse(sys.argv[1]))
    except (OSError, subprocess.SubprocessError) as error:
        print(f"the program's memory could not be set up: {error}", flush=True)  # noqa: T201
        return 1


if __name__ == "__main__":
    sys.exit(main())
