"""Sets up a program's memory and removes it again: the control group, the file server and the swap area.

A process of its own, started by `weft run`. Standard input ends when `weft run` has ended, for whatever reason;
standard output tells it when the program can start. A line on standard input asks it to release the job's processes.
"""

import contextlib
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from weft.jobs.swap import swap_area
from weft.jobs.swap.control_group import ControlGroup, own_group
from weft.jobs.swap.helper_processes import INTACT, SWAP_FILE, Setting
from weft.jobs.swap.leftovers import alone, delete_region, described, remove_leftovers
from weft.jobs.swap.locked_memory import stay_in_memory, write_pages_out
from weft.jobs.swap.swapped_pages import fetch_swapped_pages
from weft.jobs.swap.zswap import zswap_limit_bytes
from weft.model.sizes import format_size
from weft.runtime.readable import Source, await_readable, is_readable

READY: Final = "ready"
RELEASE: Final = "release"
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
        watched: list[Source] = [sys.stdin, server.stdout, *([] if shortage is None else [shortage])]
        while True:
            ready = await_readable(watched, _LOOKED_S if shortage is None else None)
            if sys.stdin in ready:
                if sys.stdin.readline().strip() != RELEASE:
                    return 0
                if _fetch_pages(setting, group, lambda: _has_spoken(server, 0.0)):
                    return _release(group, server)
                continue
            if server.stdout in ready:
                return 1
            if shortage is None:
                is_short = group.used_bytes > setting.local_bytes
            else:
                is_short = not group.ease(shortage, setting.local_bytes)
            if is_short and swap_area.are_full():
                sizes = f"--local {format_size(setting.local_bytes)} and --remote {format_size(setting.remote_bytes)}"
                print((f"weft: the program needs more memory than {sizes} allow"), file=sys.stderr, flush=True)  # noqa: T201
                return OUTGROWN


def _fetch_pages(setting: Setting, group: ControlGroup, has_lost_page: Callable[[], bool]) -> bool:
    """End the swap area under the running processes. Returns False if that has failed, or a page is lost."""
    group.lift_limit()
    for process in group.processes():
        fetch_swapped_pages(process, has_lost_page)
        if has_lost_page():
            return False
    try:
        for device in swap_area.devices_on(setting.mount_folder / SWAP_FILE):
            swap_area.end(device)
    except OSError as error:
        group.limit(setting.local_bytes)
        warning = f"weft: cannot fetch the pages of the job's processes ({error}); end them to end `weft run`"
        print(warning, file=sys.stderr, flush=True)  # noqa: T201
        return False
    return True


def _release(group: ControlGroup, server: subprocess.Popen[str]) -> int:
    """Move the processes out of the group, whose end would kill them. Returns the status.

    They stay if a page was lost: `swapoff` succeeds all the same, and older kernels then map wrong bytes.
    """
    assert server.stdin is not None, "it is a pipe"
    assert server.stdout is not None, "it is a pipe"
    server.stdin.close()
    if not _has_spoken(server, _SERVER_ENDS_S) or server.stdout.readline().strip() != INTACT:
        return 1
    group.move_all(own_group())
    return 0


def _has_spoken(server: subprocess.Popen[str], timeout_s: float) -> bool:
    """Whether it has printed a line or exited. While it serves, either means that pages are lost."""
    assert server.stdout is not None, "it is a pipe"
    return is_readable(server.stdout, timeout_s)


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
