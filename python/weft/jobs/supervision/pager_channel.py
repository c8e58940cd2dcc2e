"""Runs the job's pager in this process, and exchanges messages with it: one JSON object in each record."""

import os
import secrets
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from weft import config
from weft.dataplane import serve_job
from weft.jobs.sizes import Sizes

Send = Callable[[str, Mapping[str, Any]], None]
"""The type of `PagerChannel.send`."""

_BACKLOG: Final = 4096
_RECORD_BYTES_MAX: Final = 1 << 20
_SOCKET_FOLDERS: Final = ("/var/tmp", "/tmp")  # noqa: S108 - the name is random, and `bind` replaces nothing
"""Sandboxes hide the second more often."""
_SHARDS_MAX: Final = 8
_CPUS_PER_SHARD: Final = 4
_LOCAL_BYTES_PER_SHARD: Final = 512 << 20
"""A shard's buffers are outside the budget, so they must be small beside it."""


def count_shards(env: Mapping[str, str], cpu_count: int, sizes: Sizes) -> int:
    """How many shards the pager has. Raises `Misconfigured`."""
    default = min(cpu_count // _CPUS_PER_SHARD, sizes.local_bytes // _LOCAL_BYTES_PER_SHARD, _SHARDS_MAX)
    # Without lenders, every evicted page is compressed while the program waits.
    least = 1 if sizes.has_lenders else min(cpu_count, 2)
    return config.count_of(env, "WEFT_RUN_SHARDS", max(least, default), highest=_SHARDS_MAX)


class PagerChannel:
    """The sockets of one pager. Processes may connect before it runs."""

    def __init__(self, sizes: Sizes) -> None:
        self._sizes, self._shards = sizes, count_shards(os.environ, len(os.sched_getaffinity(0)), sizes)
        self.socket_name = f"weft-run-{os.getpid()}-{secrets.token_hex(8)}"
        self.secret = secrets.token_hex(32)
        """Authenticates the job's processes and the pager, because every user can list the socket's name."""
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.bind(f"\0{self.socket_name}")
        self._listener.listen(_BACKLOG)
        self._file_listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.socket_path = _listen_in_folder(self._file_listener, self.socket_name)
        """For processes in other network namespaces. Empty if no folder is writable."""
        self._own_end, self._pager_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)

    def serve(self, outage_timeout_s: float) -> None:
        """Run the pager until `stop` is called. Raises OSError."""
        listener, control = self._listener.fileno(), self._pager_end.fileno()
        sizes = self._sizes.local_bytes, self._sizes.has_lenders, self._sizes.disk_bytes > 0
        other = self._file_listener.fileno() if self.socket_path else None
        try:
            serve_job(listener, control, self.secret, *sizes, outage_timeout_s, self._shards, other)
        finally:
            # Unlike closing, this also applies to duplicates that the pager's threads may still hold.
            with suppress(OSError):
                self._pager_end.shutdown(socket.SHUT_RDWR)

    def send(self, name: str, message: Mapping[str, Any]) -> None:
        """Send a message, from any thread. Does nothing once the pager is stopped."""
        with suppress(OSError):
            self._own_end.send(msgspec.json.encode({name: message}))

    def send_watchdog(self, queue: socket.socket) -> None:
        """Pass on the watchdog's socket."""
        socket.send_fds(self._own_end, [b"{}"], [queue.fileno()])

    def receive(self) -> Iterator[tuple[str, dict[str, Any]]]:
        """The name and fields of each message, until the pager has returned."""
        while record := self._own_end.recv(_RECORD_BYTES_MAX):
            yield from msgspec.json.decode(record).items()

    def stop(self) -> None:
        """Have the pager send its last messages and return."""
        with suppress(OSError):
            self._own_end.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the sockets."""
        for one in (self._listener, self._file_listener, self._own_end, self._pager_end):
            one.close()
        if self.socket_path:
            with suppress(OSError):
                Path(self.socket_path).unlink()


def _listen_in_folder(listener: socket.socket, name: str) -> str:
    """Like an abstract socket, it is open to all users: a step may change its own."""
    for folder in _SOCKET_FOLDERS:
        with suppress(OSError):
            listener.bind(path := f"{folder}/{name}")
            Path(path).chmod(0o666)
            listener.listen(_BACKLOG)
            return path
    return ""
