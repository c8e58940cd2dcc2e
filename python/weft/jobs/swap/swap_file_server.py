"""Shows a temporary region as the file that the kernel swaps to. A process of its own, started by `swap_keeper`.

Its native threads move the pages; Python only reports. It must never wait for the memory that it serves, so its own
pages are locked, and the kernel does not make it wait for others' writes.
"""

import contextlib
import errno
import os
import signal
import stat
import sys
import threading
import time
from functools import partial
from pathlib import Path

from weft.client.cluster import connect
from weft.dataplane import Mount, RegionFile
from weft.dataplane.outage import outage_age_s
from weft.dataplane.stats import FaultStats
from weft.frontends.mount.errors_and_attributes import Entry
from weft.jobs.outage_notice import OutageNotice
from weft.jobs.swap import swap_area
from weft.jobs.swap.control_group import ControlGroup
from weft.jobs.swap.helper_processes import INTACT, SWAP_FILE, Setting
from weft.jobs.swap.leftovers import remove_leftovers
from weft.jobs.swap.locked_memory import stay_in_memory
from weft.model.attachment import LOCAL_BYTES_MIN
from weft.model.errors import WeftError

_LOOKED_S = 0.25
_THREADS = 4
# How long the keeper's successor, `weft run`, may take to begin with the removal after the keeper was killed.
_RELEASED_S = 5.0


_FOLDER = Entry(stat.S_IFDIR | 0o700)


class SwapFolder:
    """A folder with the swap file alone. The native core calls its methods."""

    def __init__(self, size_bytes: int, file: RegionFile) -> None:
        self._file = SwapFile(size_bytes, file)

    def entry(self, path: str) -> Entry:
        """The folder, or the file in it."""
        if path not in ("", SWAP_FILE):
            raise FileNotFoundError(errno.ENOENT, path)
        return self._file.entry if path else _FOLDER

    def list(self, _path: str) -> list[tuple[str, Entry]]:
        """The file."""
        return [(SWAP_FILE, self._file.entry)]

    def open(self, _path: str, _writes: bool, _truncates: bool) -> "SwapFile":
        """Open the file."""
        return self._file

    def space(self, _path: str) -> tuple[int, int]:
        """It is full."""
        return self._file.entry.size_bytes, 0


class SwapFile:
    """The swap file. The native core reads and writes its content, the region, by itself."""

    stored_identity = 1

    def __init__(self, size_bytes: int, file: RegionFile) -> None:
        self.region_file = file
        self.entry = Entry(stat.S_IFREG | 0o600, size_bytes, identity=self.stored_identity)

    def change(self, _changes: tuple[int | None, ...]) -> None:
        """Keep the attributes as they are."""

    def close(self) -> None:
        """Do nothing: the region ends with this process."""


def serve(setting: Setting) -> int:
    """Serve the file until standard input ends. Returns the exit status."""
    if not sys.stdin.readline():
        return 0
    ended = threading.Event()
    threading.Thread(target=_await_end, args=(ended,), daemon=True).start()
    with connect(setting.coordinator, holder=setting.holder, outage_timeout=setting.outage_timeout_s) as cluster:
        region = cluster.region(
            setting.region, setting.remote_bytes, replicas=setting.replicas, temporary=True, elsewhere=True
        )
        attachment = region.attach("exclusive", local=LOCAL_BYTES_MIN)
        attachment.memory.discard_at_end()
        file = attachment.memory.file()
        group = ControlGroup(Path(setting.group))
        attachment.memory.report_instead(lambda stats: _use_of(group, setting.local_bytes, file, stats))
        stay_in_memory()
        mounted = Mount(setting.mount_folder, SwapFolder(region.size_bytes, file), threads=_THREADS)
        print("ready", flush=True)  # noqa: T201 - the keeper waits for it
        has_failed = False
        outage = OutageNotice(setting.outage_timeout_s, partial(print, file=sys.stderr, flush=True), file.end)
        signal.signal(signal.SIGINT, lambda *_: outage.note_signal(time.monotonic()))
        while not ended.wait(_LOOKED_S):
            if (age_s := outage_age_s()) is not None:
                outage.note(time.monotonic() - age_s)
                if group.is_empty:
                    file.end()
            outage.check(time.monotonic())
            if file.has_failed and not has_failed:
                # The keeper ends the program. Until the swap area is gone, its other pages can still be read.
                has_failed = True
                file.end()
                print("failed", flush=True)  # noqa: T201
        _await_release(setting.mount_folder / SWAP_FILE, file)
        if not file.has_failed:
            with contextlib.suppress(BrokenPipeError):
                os.write(sys.stdout.fileno(), f"{INTACT}\n".encode())
        mounted.unmount()
        attachment.detach(flush=False)
    return 0


def _await_end(ended: threading.Event) -> None:
    """Wait until the keeper has closed standard input, or was killed."""
    sys.stdin.read()
    ended.set()


def _use_of(group: ControlGroup, local_bytes: int, file: RegionFile, stats: FaultStats) -> FaultStats:
    """What `weft region show` and `weft top` tell of the program: its memory here, and what it waited for."""
    reads, _, read_us, pages_written = file.counts()
    try:
        used_bytes = group.used_bytes
    except OSError:
        used_bytes = 0
    return FaultStats(
        local_faults=0,
        remote_faults=reads,
        median_latency_us=None,
        p99_latency_us=None,
        remote_miss_ratio=1.0 if reads else 0.0,
        remote_histogram=((read_us // reads, reads),) if reads else (),
        budget_bytes=local_bytes,
        resident_bytes=used_bytes,
        bytes_by_lender=stats.bytes_by_lender,
        counters={"pages_evicted": pages_written},
    )


def _await_release(path: Path, file: RegionFile) -> None:
    """Wait until no swap area is on the file. If the processes that should remove it were killed, remove it here."""
    ends_at = time.monotonic() + _RELEASED_S
    while swap_area.devices_on(path):
        if file.has_failed:
            file.end()
        if time.monotonic() > ends_at:
            remove_leftovers()
            return
        time.sleep(_LOOKED_S)


def main() -> int:
    """Serve the file that the setting on the command line describes."""
    # Ctrl-C in the terminal is for the program.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        return serve(Setting.parse(sys.argv[1]))
    except WeftError as error:
        with contextlib.suppress(BrokenPipeError):
            print(error, flush=True)  # noqa: T201 - the keeper passes it on
        return 1


if __name__ == "__main__":
    sys.exit(main())
