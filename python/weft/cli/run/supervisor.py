"""Gives the processes of one program memory on other machines, and each its share of this one's.

A process connects once it has outgrown a part of the whole share (`rust/preload/src/growth.rs`). From then on this side
has what that process cannot have: the leases of its places, the addresses of the lenders, and the memory of its forked
children, should it be killed before them.
"""

import contextlib
import itertools
import os
import secrets
import signal
import socket
import struct
import threading
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import click
import msgspec

from weft.cli.run.job_excess import find_excess
from weft.cli.run.job_peak import JobPeak
from weft.cli.run.job_use import command_line, job_use
from weft.cli.run.oom_kills import OomWatch
from weft.cli.run.outage_notice import OutageNotice
from weft.cli.run.pager_files import open_for_process
from weft.cli.run.program import descendants
from weft.cli.run.retried_places import RetriedPlaces
from weft.cli.run.shares import share_out, within_free_memory
from weft.cli.run.sizes import Sizes
from weft.cli.run.stalls import STALLED_PART_MIN, WINDOW_S, Stalls, describe_stalls
from weft.cli.run.unserved_memory import find_unserved
from weft.client import Cluster, JobUse
from weft.client.open_files_limit import raise_open_files_limit
from weft.client.regions.region_of_other_process import RemotePlace
from weft.coordinator_client.type_info import prepared
from weft.dataplane import end_child, measure_memory
from weft.model.attachment import LOCAL_BYTES_MIN
from weft.model.errors import CapacityExceeded, WeftError
from weft.model.sizes import format_size

# What the pager needs, and the newest memory, which it does not serve.
_SHARE_BYTES_MIN: Final = LOCAL_BYTES_MIN + (2 << 20)
# How long others wait for a process to evict down to its share. One that cannot do so must not make them thrash.
_EVICTING_S: Final = 10.0
# A place smaller than this is not worth its connections.
_PLACE_BYTES_MIN: Final = 8 << 20
_LAST_PLACE_BYTES_MIN: Final = 1 << 20
# What a parent needs to serve a forked child: buffers of 4 MiB to fetch and to evict, a thread, and connections.
_BYTES_PER_CHILD_MAX: Final = 10 << 20
_RECORD_BYTES_MAX: Final = 1 << 20
_CREDENTIALS: Final = struct.Struct("3i")
_STANDARD_ERROR: Final = 2
_END_S: Final = 10.0
# How long a process may take to say what it is. It does so at once.
_HELLO_S: Final = 5.0
_LOOK_S: Final = 2.0
# Measuring the job takes at most this part of a CPU.
_LOOK_PART: Final = 50


class Supervisor:
    """Serves the processes of one program, in threads. Ends with its `with` block."""

    def __init__(
        self, cluster: Cluster | None, region: str, command: Sequence[str], sizes: Sizes, *, is_verbose: bool = False
    ) -> None:
        """`region` begins the names of the places. Without a cluster there are none."""
        self.socket_name = f"weft-run-{os.getpid()}-{secrets.token_hex(8)}"
        self.token = secrets.token_hex(16)
        """Processes of the program have it in their environment. Every user can list the socket's name."""
        self.is_verbose = is_verbose
        """Whether each process says at its end where its memory was."""
        self.peak_bytes = 0
        """The most that all processes have used together."""
        self.has_evicted = False
        """Whether a process that has exited had memory compressed or remote."""
        self.has_lost_page = False
        """Whether a process has needed a page that was lost."""
        self.oom_watch = OomWatch(sizes.local_bytes, self._served)
        timeout_s = 0.0 if cluster is None else cluster.outage_timeout_s
        self.outage = OutageNotice(timeout_s, lambda line: click.echo(line, err=True), self._kill)
        self._retried_places = RetriedPlaces(self.outage)
        self.was_killed = False
        """Whether the program was killed during an outage, at the user's request."""
        self._peak = JobPeak()
        self.has_warned_of_child = threading.Event()
        """Set once the library has printed why a forked child exceeds the limit. The child may outlive its parent."""
        self._cluster = cluster
        self._region = region
        self._command = command_line(command)
        self._sizes = sizes
        self._numbers = itertools.count(1)
        self._processes: list[_Process] = []
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.bind(f"\0{self.socket_name}")
        self._listener.listen()
        self._has_ended = threading.Event()

    def start(self) -> None:
        """Begin to serve. The program runs already, so it keeps the user's limit of open files."""
        raise_open_files_limit()
        threading.Thread(target=self._accept, name="weft run", daemon=True).start()
        threading.Thread(target=self._warn_of_unserved, name="weft run unserved", daemon=True).start()
        threading.Thread(target=self._warn_of_excess, name="weft run excess", daemon=True).start()
        threading.Thread(target=self.oom_watch.watch, args=(self._has_ended,), name="weft run OOM", daemon=True).start()
        if self.is_verbose:
            threading.Thread(
                target=self._peak.sample, args=(self._has_ended,), name="weft run peak", daemon=True
            ).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End the memory of all processes, also of those that the program has left behind."""
        self._has_ended.set()
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        with self._lock:
            processes, threads = list(self._processes), list(self._threads)
        for process in processes:
            process.disconnect()
        for thread in threads:
            thread.join(_END_S)
        if self.is_verbose and error is None and not self.has_evicted:
            click.echo(f"weft: {self._peak.describe(self.peak_bytes, self._sizes.local_bytes)}", err=True)

    def note_stop_signal(self) -> None:
        """Note that the user wants the program to exit."""
        self.outage.note_signal(time.monotonic())

    def _kill(self) -> None:
        self.was_killed = True
        for process in [one for each in self._connected() for one in (each.number, *descendants(each.number))]:
            with contextlib.suppress(OSError):
                os.kill(process, signal.SIGKILL)

    def make_place(self, process: "_Process", size_bytes: int, number: int) -> RemotePlace:
        """Make a place for a process, or a smaller one if there is not enough. Raises CapacityExceeded."""
        if self._cluster is None:
            raise CapacityExceeded(
                "it does not fit in --local even when compressed; raise --local, or start a cluster with `weft up`"
            )
        with self._lock:
            left_bytes = self._sizes.remote_bytes - sum(each.remote_bytes for each in self._processes)
        if left_bytes < _PLACE_BYTES_MIN:
            raise CapacityExceeded(
                f"the program has reached its {format_size(self._sizes.remote_bytes)} limit (--remote)"
            )
        make = partial(self._make_largest_place, self._cluster, process, size_bytes, left_bytes, number)
        return self._retried_places.make(self._cluster, make, process.hold)

    def _make_largest_place(
        self, cluster: Cluster, process: "_Process", size_bytes: int, left_bytes: int, number: int
    ) -> RemotePlace:
        name = f"{self._region}/{next(self._numbers)}"
        wanted_bytes, replicas = min(size_bytes, left_bytes), self._sizes.replicas
        # The free memory is only an upper bound: replicas need room on different lenders.
        while wanted_bytes >= min(size_bytes, _LAST_PLACE_BYTES_MIN):
            with contextlib.suppress(CapacityExceeded):
                return RemotePlace(
                    cluster,
                    name,
                    wanted_bytes,
                    replicas=replicas,
                    number=number,
                    say=process.say,
                    job=self._job_use,
                )
            wanted_bytes = min(wanted_bytes, cluster.capacity().free_bytes // replicas) // 2
        lack = "the other machines are full" if replicas == 1 else f"fewer than {replicas} lenders have free memory"
        raise CapacityExceeded(f"{lack}; `weft up` on another machine lends more")

    def share_out(self) -> None:
        """Divide this machine's share anew, and note the peak."""
        with self._lock:
            processes = [process for process in self._processes if process.is_connected]
            self.peak_bytes = max(self.peak_bytes, sum(process.peak_bytes for process in processes))
            if processes:
                uses = [process.wanted_bytes for process in processes]
                due = share_out(self._sizes.local_bytes, uses, _SHARE_BYTES_MIN)
                given, held = [one.share_bytes for one in processes], [one.held_bytes for one in processes]
                shares = within_free_memory(self._sizes.local_bytes, due, given, held, _SHARE_BYTES_MIN)
                for process, share_bytes in zip(processes, shares, strict=True):
                    process.set_share(share_bytes)

    def _connected(self) -> list["_Process"]:
        with self._lock:
            return [process for process in self._processes if process.is_connected]

    def _job_use(self) -> JobUse:
        processes = self._connected()
        stalled = max((process.stalls.recent for process in processes), default=0.0)
        return job_use(self._region, self._command, self._sizes.local_bytes, [one.use for one in processes], stalled)

    def _served(self) -> dict[int, int]:
        with self._lock:
            return {process.number: process.served_bytes for process in self._processes}

    def _warn_of_unserved(self) -> None:
        """Say once that a process has memory here that the library does not serve."""
        while not self._has_ended.wait(_LOOK_S):
            with self._lock:
                explained = {process.number for process in self._processes if process.has_given_up}
            unserved = find_unserved(self._sizes.local_bytes, self._served(), explained, self.has_warned_of_child)
            if unserved is not None:
                click.echo(f"weft: {unserved}", err=True)
                return

    def _warn_of_excess(self) -> None:
        """Say once that processes that are not paged yet exceed the limit, when two looks in a row show it."""
        pause_s, was_exceeded = _LOOK_S, False
        while not self._has_ended.wait(pause_s):
            with self._lock:
                connected = {process.number for process in self._processes if process.is_connected}
            began_s = time.thread_time()
            excess = find_excess(self._sizes.local_bytes, descendants(os.getpid()), connected)
            if excess is not None and was_exceeded and not self.has_warned_of_child.is_set():
                click.echo(f"weft: {excess}", err=True)
                return
            pause_s, was_exceeded = max(_LOOK_S, _LOOK_PART * (time.thread_time() - began_s)), excess is not None

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            thread = threading.Thread(target=self._serve, args=(connection,), name="weft run process", daemon=True)
            with self._lock:
                self._threads.append(thread)
            thread.start()

    def _serve(self, connection: socket.socket) -> None:
        """Serve a process of the program until it ends. Turn others away, whoever they are."""
        if self._is_of_program(connection):
            credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            process = _Process(self, connection, _CREDENTIALS.unpack(credentials)[0])
            with self._lock:
                self._processes.append(process)
            self.share_out()
            process.serve()
            with self._lock:
                self._processes.remove(process)
            self.share_out()
        connection.close()
        with self._lock:
            self._threads.remove(threading.current_thread())

    def _is_of_program(self, connection: socket.socket) -> bool:
        """Whether the first record has the token, which only the program's environment has."""
        connection.settimeout(_HELLO_S)
        try:
            hello = msgspec.json.decode(connection.recv(_RECORD_BYTES_MAX), type=prepared(_Hello))
        except (OSError, msgspec.DecodeError):
            return False
        connection.settimeout(None)
        return secrets.compare_digest(hello.hello.token.encode(), self.token.encode())


class _Token(msgspec.Struct):
    token: str


class _Hello(msgspec.Struct):
    """The first record of a process."""

    hello: _Token


class _Process:
    """One process of the program, and what is kept for it."""

    def __init__(self, supervisor: Supervisor, connection: socket.socket, number: int) -> None:
        self.number = number
        self._supervisor = supervisor
        self._connection = connection
        self._places: list[RemotePlace] = []
        self._maker: threading.Thread | None = None
        self._children: dict[int, tuple[int, int, int, int, int | None]] = {}
        self.use: Mapping[str, int] = {}
        self._peak_use: Mapping[str, int] = {}
        self.share_bytes = 0
        self._lowered_at_s = 0.0
        self._has_warned_of_stalls = False
        self.stalls = Stalls(_start_of(number))
        self._name = _name_of(number)
        self.is_connected = True
        self.has_given_up = False
        """Whether it has printed why its memory stays on this machine."""

    @property
    def remote_bytes(self) -> int:
        """The size of its places."""
        return sum(place.size_bytes for place in tuple(self._places))

    @property
    def here_bytes(self) -> int:
        """How much of its memory the library has on this machine."""
        return self.use.get("here_bytes", 0)

    @property
    def served_bytes(self) -> int:
        """That, and the most that the library needs in it to serve its forked descendants."""
        return self.here_bytes + len(self._children) * _BYTES_PER_CHILD_MAX

    @property
    def held_bytes(self) -> int:
        """What counts against its share: more than that while it is still evicting."""
        charged_bytes = self.use.get("charged_bytes", 0)
        is_evicting = time.monotonic() < self._lowered_at_s + _EVICTING_S
        return charged_bytes if is_evicting else min(charged_bytes, self.share_bytes)

    @property
    def wanted_bytes(self) -> int:
        """What it would use if all of it could be here, and an eighth more to grow."""
        return self.use.get("whole_bytes", 0) * 9 // 8

    @property
    def peak_bytes(self) -> int:
        """The most that it used between its last two reports: local, compressed and remote."""
        return self.use.get("peak_bytes", 0)

    def say(self, name: str, message: Mapping[str, Any]) -> None:
        """Send it a message. Does nothing if it has ended."""
        with contextlib.suppress(OSError):
            self._connection.send(msgspec.json.encode({name: message}))

    def hold(self) -> bool:
        """Have it keep its limit, because its next place is late. Returns whether it still needs that."""
        self.say("outage", {})
        return self.is_connected

    def set_share(self, share_bytes: int) -> None:
        """Tell it how much of its memory may be here, unless that is nearly what it has."""
        if abs(share_bytes - self.share_bytes) * 16 <= self.share_bytes:
            return
        if share_bytes < self.share_bytes:
            self._lowered_at_s = time.monotonic()
        is_first, self.share_bytes = self.share_bytes == 0, share_bytes
        timeout_ms = round(self._supervisor.outage.timeout_s * 1_000)
        message = msgspec.json.encode({"local": {"size_bytes": share_bytes, "outage_timeout_ms": timeout_ms}})
        with contextlib.suppress(OSError):
            # What the library has to say goes to this process's standard error, whatever the program does with its own.
            socket.send_fds(self._connection, [message], [_STANDARD_ERROR] if is_first else [])

    def disconnect(self) -> None:
        """Make it end, if it still runs."""
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)

    def serve(self) -> None:
        """Answer it until it ends."""
        try:
            while True:
                try:
                    record, descriptors, _, _ = socket.recv_fds(self._connection, _RECORD_BYTES_MAX, 1)
                except ConnectionResetError:
                    # It has exited without reading everything. The kernel reports that once, before its last records.
                    continue
                if not record:
                    break
                for name, message in msgspec.json.decode(record).items():
                    self._heed(name, message, descriptors)
        except OSError:
            pass
        finally:
            self.is_connected = False
            self._end()

    def _heed(self, name: str, message: dict[str, Any], descriptors: list[int]) -> None:
        match name:
            case "use":
                self.use = message
                self._peak_use = max(self._peak_use, message, key=_moved_bytes)
                self._report()
                self._supervisor.share_out()
                self._supervisor.outage.check(time.monotonic())
                self._warn_of_stalls()
            case "outage":
                self._supervisor.outage.note(time.monotonic() - message["age_ms"] / 1_000)
            case "needs_file":
                self._open_for_it(message["name"])
            case "page_lost":
                self._supervisor.has_lost_page = True
            case "unserved":
                self.has_given_up = True
            case "place":
                # That may wait for a dead lender, which is replaced only if the process's reports are heard.
                self._await_place()
                self._maker = threading.Thread(
                    target=self._make_place, args=(message["size_bytes"],), name="weft run place", daemon=True
                )
                self._maker.start()
            case "place_state":
                if message["number"] == len(self._places):
                    self._await_place()
                self._places[message.pop("number")].note_state(**message)
            case "child":
                # In another PID namespace, the child's id means another process here.
                process = message["process"] if message["parent"] == self.number else None
                memory = (message["address"], message["size_bytes"], message["greeting_address"])
                self._children[message["number"]] = (descriptors[0], *memory, process)
            case "child_ended":
                os.close(self._children.pop(message["number"])[0])
            case "child_exceeds":
                self._supervisor.has_warned_of_child.set()

    def _open_for_it(self, name: str) -> None:
        descriptors = open_for_process(self.number, name)
        try:
            socket.send_fds(self._connection, [msgspec.json.encode({"file": {}})], descriptors)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def _warn_of_stalls(self) -> None:
        """Say once that it is stalled most of the time."""
        part = self.stalls.note(self.use["stalled_us"] / 1e6, time.monotonic())
        had_outage = self._supervisor.outage.age_s(time.monotonic()) < WINDOW_S
        if part >= STALLED_PART_MIN and not self._has_warned_of_stalls and not had_outage:
            self._has_warned_of_stalls = True
            self._advise(part, f"the last {WINDOW_S:.0f} s", may_grow=True)

    def _advise(self, part: float, when: str, may_grow: bool = False) -> None:
        free_bytes = measure_memory().available_bytes + (self.here_bytes if self.is_connected else 0)
        sentence = describe_stalls(self._name, part, when, self._supervisor.peak_bytes, free_bytes, may_grow)
        click.echo(f"weft: {sentence}", err=True)

    def _await_place(self) -> None:
        """Wait for the thread that made the last place. It has answered already, or its requests have deadlines."""
        if self._maker is not None:
            self._maker.join()

    def _make_place(self, size_bytes: int) -> None:
        try:
            place = self._supervisor.make_place(self, size_bytes, len(self._places))
        except WeftError as refusal:
            # It asks early, so this may do no harm. It prints the reason if it exceeds its share.
            self.say("no_place", {"reason": str(refusal)})
            return
        self._places.append(place)

    def _report(self) -> None:
        """Have `weft top` show the process with its first place."""
        for place in self._places[:1]:
            place.report(self.use, self.share_bytes)

    def _end(self) -> None:
        """Free what was kept for it. The missing pages of its children are lost with it, and must not read as zeros."""
        has_orphans = False
        for child in self._children.values():
            has_orphans |= end_child(*child)
            os.close(child[0])
        if has_orphans:
            click.echo(
                f"weft: {self._name} was killed, and the memory that its children inherited from it is lost", err=True
            )
        wall_s, part = self.stalls.whole(time.monotonic())
        has_evicted = _moved_bytes(self._peak_use) > 0
        self._supervisor.has_evicted |= has_evicted
        is_verbose = self._supervisor.is_verbose and has_evicted
        if is_verbose:
            click.echo(f"weft: {self._name} {_describe_use(self._peak_use, self.use)}", err=True)
        had_outage = self._supervisor.outage.age_s(time.monotonic()) < wall_s
        if is_verbose or (part >= STALLED_PART_MIN and wall_s >= WINDOW_S and not had_outage):
            self._advise(part, f"its {wall_s:.1f} s")
        self._await_place()
        for place in self._places:
            with contextlib.suppress(WeftError):
                place.end()


def _moved_bytes(use: Mapping[str, int]) -> int:
    return use.get("compressed_bytes", 0) + use.get("away_bytes", 0)


def _describe_use(peak: Mapping[str, int], last: Mapping[str, int]) -> str:
    """Where the memory of a process was at its peak, and how often it waited."""
    memory_bytes = peak["compressed_memory_bytes"]
    return (
        f"had {format_size(max(0, peak['here_bytes'] - memory_bytes))} uncompressed, "
        f"{format_size(peak['compressed_bytes'])} compressed to {format_size(memory_bytes)} and "
        f"{format_size(peak['away_bytes'])} remote; {last['evicted_pages']:,} pages were evicted, "
        f"{last['compressed_faults']:,} faults hit the compressed tier, and {last['remote_faults']:,} were remote"
    )


def _start_of(process: int) -> float:
    """When a process began, in the time of `time.monotonic`. It connects only once it has grown."""
    try:
        ticks = int(Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()[19])
    except (OSError, IndexError):
        return time.monotonic()
    return time.monotonic() - max(0.0, time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK"))


def _name_of(process: int) -> str:
    try:
        return Path(f"/proc/{process}/comm").read_text().strip()
    except OSError:
        return "a process"
