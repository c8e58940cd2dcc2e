"""Files of /proc and /sys with users' text: the names of processes and interfaces, paths, arguments and variables.

An input is that text. The kernel writes the rest, so each reader must also return the right value.
"""

import os
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from tests.fuzz.running import Parser
from weft.agent.memory_watch import MachineMeter
from weft.cli.demo import sorter
from weft.client.datasets import arrow_exit
from weft.dataplane import network_interfaces
from weft.jobs import activity
from weft.jobs.diagnostics import unserved_causes
from weft.jobs.diagnostics.heap_limits import HeapLimits
from weft.jobs.process_memory import measure_process
from weft.jobs.swap import swap_area, zswap
from weft.jobs.swap.control_group import parent_group
from weft.jobs.unservable_programs import LIBRARY
from weft.machine import leaving, own_scope
from weft.machine.required_variables import variables_of
from weft.model.errors import NotSupported
from weft.runtime import privileges, signal_relay
from weft.runtime.child_process import start_ticks
from weft.runtime.command_line import mask_argument
from weft.runtime.engines.handoff_files import process_is_alive
from weft.runtime.start_state import restore_locale

_NAMES = (b"python", b"a) Z (b", b"RssShmem: 9", b"\rSeccomp: 2", b"\nShdPnd: f")
_PATHS = (b"/var/tmp/my file", b"/user@1.service/app.scope", b"/a\rb\x0cc\xc2\xa0d")
_WORDS = (b"java\0-Xmx1g\0--journal=a://b\0", b"LC_CTYPE=C\0LD_PRELOAD=%s\0" % os.fsencode(LIBRARY), b"spades.py\0")
_PATH_BYTES_MAX = 4_095


def parsers() -> list[Parser]:
    return [
        Parser("process name", read_with_name, _NAMES),
        Parser("mapped file", read_mappings, _PATHS),
        Parser("swap file", read_swaps, _PATHS),
        Parser("cgroup", read_cgroup, _PATHS),
        Parser("interface name", read_interfaces, [b"eth0", b"a\xc2\xa0b"]),
        Parser("arguments and variables", _read_words, _WORDS),
        Parser("kernel arguments", read_kernel_arguments, [b'root=/dev/a cgroup.memory=nosocket,nokmem a="b c"']),
    ]


@contextmanager
def _showing(files: Mapping[str, bytes]) -> Iterator[None]:
    """`Path` reads these contents instead of the machine's."""
    real_open = Path.open

    def open_shown(path: Path, *given: Any, **named: Any) -> Any:
        if str(path) in files:
            with real_open(shown := Path("shown"), "wb") as file:
                file.write(files[str(path)])
            path = shown
        return real_open(path, *given, **named)

    with patch.object(Path, "open", open_shown):
        yield


def _escaped(text: bytes, special: bytes) -> bytes:
    """A path as the kernel's `seq_path` writes it."""
    path = text.replace(b"\0", b"")[:_PATH_BYTES_MAX]
    return b"/" + re.sub(b"[%s]" % re.escape(special), lambda found: b"\\%03o" % found[0][0], path)


def read_with_name(name: bytes) -> None:
    """This process takes the name, so the files are the kernel's own."""

    def read() -> object:
        assert measure_process(pid).private_bytes > 0
        assert sorter._own_bytes() > 1 << 20
        assert activity._measure_cpu_s([pid]) >= 0
        assert {thread.state for thread in activity._threads(pid)} <= set("RSD")
        assert len(arrow_exit._ACTIVITY.findall(Path("/proc/self/status").read_bytes())) == 3
        return (
            start_ticks(pid),
            process_is_alive(pid),
            MachineMeter(None)._read(time.monotonic()).lent_bytes,
            signal_relay._pending_mask(SimpleNamespace(pid=pid, poll=lambda: None)),
            privileges.may_administer(),
            privileges.has_seccomp_filter(),
        )

    pid, comm = os.getpid(), Path("/proc/self/comm")
    own, expected = comm.read_bytes().removesuffix(b"\n"), read()
    comm.write_bytes(name[:15])
    try:
        assert read() == expected
    finally:
        comm.write_bytes(own)


def read_mappings(path: bytes) -> None:
    line = b"1000-2000 rw-p 00000000 08:01 7    %s\n"
    maps = line % _escaped(path, b"\n") + line % b"/memfd:weft-extent (deleted)"
    smaps = line % _escaped(path, b"\n") + b"Anonymous:   8 kB\nLocked:   0 kB\n"
    smaps += line % os.fsencode(LIBRARY) + b"Anonymous:   0 kB\n"
    with _showing({"/proc/0/task/0/children": b"0 ", "/proc/0/maps": maps, "/proc/0/smaps": smaps}):
        assert leaving._has_extents(0)
        with patch.object(unserved_causes, "find_obstacle_in_file", lambda _: None):
            assert "private file mapping" in unserved_causes.find_cause(Path("/proc/0"), is_connected=True)


def read_swaps(path: bytes) -> None:
    table = b"Filename\tType\tSize\tUsed\tPriority\n%s file\t\t100\t\t100\t\t-2\n" % _escaped(path, b" \t\n\\")
    backing = Path("/sys/block/loop0/loop/backing_file")
    file = Path(os.fsdecode(b"/%s/swap" % path.replace(b"\0", b"")))
    with _showing({"/proc/swaps": table, str(backing): os.fsencode(file) + b"\n"}):
        assert swap_area.are_full()
        with patch.object(Path, "glob", lambda *_: [backing]):
            assert swap_area.devices_on(file) == [Path("/dev/loop0")]


def read_cgroup(path: bytes) -> None:
    """The kernel refuses a newline in the name of a group."""
    table = b"0::/%s/session-1.slice\n" % path.translate(None, b"\0\n")[:_PATH_BYTES_MAX]
    Path("proc/self").mkdir(parents=True, exist_ok=True)
    Path("proc/self/cgroup").write_bytes(table)
    with patch.object(own_scope.subprocess, "run", side_effect=AssertionError("it is no scope")):
        assert own_scope.in_own_scope(Path.cwd()) == ()
    with suppress(NotSupported):
        parent_group(Path.cwd())


def read_interfaces(name: bytes) -> None:
    """The kernel refuses white space, slashes and colons in a name."""
    name = name.translate(None, b"\0 \t\n\v\f\r\xa0/:")[:15] or b"a"
    with _showing({"/proc/net/if_inet6": b"fd%s 02 40 00 80 %8s\n" % (b"01" * 15, name)}):
        assert len(list(network_interfaces._of_ipv6([os.fsdecode(name)]))) == 1


def _read_words(words: bytes) -> None:
    files = {f"/proc/{process}/{name}": words for process in ("0", "self") for name in ("cmdline", "environ")}
    with _showing(files | {"/proc/0/maps": bytes(LIBRARY), "/proc/0/auxv": b""}), patch.object(os, "pwrite"):
        mask_argument("a://b")
        restore_locale(variables_of(0))
        HeapLimits()._inspect(0, "a")
        unserved_causes._why_not_loaded(Path("/proc/0"))


def read_kernel_arguments(line: bytes) -> None:
    with _showing({"/proc/cmdline": line}):
        zswap.zswap_limit_bytes(1 << 30)
