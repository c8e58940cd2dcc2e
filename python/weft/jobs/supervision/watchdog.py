"""Ends a job with a message if `weft run` is killed. A shell does that when its pipe from this process closes.

The kernel kills each process that has an eviction thread. The shell kills the others, and until then keeps their
userfaultfds open, so that they read no zeros (`rust/run/server/src/watchdog.rs`).

`weft run` can be the victim of an OOM kill itself, so it keeps an explanation ready in a file that the shell inherits.
"""

import os
import socket
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from weft.jobs.unservable_programs import SHELL
from weft.runtime.memfd import create_memfd

# Each paged process maps a file with the job's random name.
_SCRIPT: Final = """
read -r line && exit
trap '' PIPE TTOU
echo "$NOTICE" >&2
{ read -r counter && read -r kills && read -r explanation; } <&3 && while read -r name count; do
    [ "$name" = oom_kill ] && [ "$count" -gt "$kills" ] && printf '%s\\n' "$explanation" >&2
done <"$counter"
for round in 1 2 3 4 5; do
    for maps in $(grep -lsF "/memfd:$JOB " /proc/[0-9]*/maps); do
        process=${maps#/proc/}
        kill -9 "${process%/maps}" 2>/dev/null
    done
done
rm -f "$SOCKET"
"""
_NOTICE: Final = "weft: `weft run` was killed, and the job's paged memory is lost with it"


class Watchdog:
    """Armed until `cancel` is called. Does nothing if no shell can be started."""

    def __init__(self, job: str, socket_path: str = "") -> None:
        self.queue = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        """The descriptors that are sent through this socket stay open as long as the shell runs."""
        self.queue.bind("")
        self.queue.connect(self.queue.getsockname())
        self._shell: int | None = None
        self._explanation: int | None = None
        self._lock = threading.Lock()
        read_end, self._write_end = os.pipe()
        with suppress(OSError):
            self._explanation = create_memfd("weft-oom-explanation")
            inherited = {0: read_end, 1: self.queue.fileno(), 3: self._explanation}
            # Its own process group escapes signals to the job's.
            self._shell = os.posix_spawn(
                SHELL,
                [SHELL.name, "-c", _SCRIPT],
                {"NOTICE": _NOTICE, "JOB": job, "SOCKET": socket_path},
                file_actions=[(os.POSIX_SPAWN_DUP2, descriptor, number) for number, descriptor in inherited.items()],
                setpgroup=0,
                setsigmask=(),
            )
        os.close(read_end)

    def explain_oom_kill(self, counter: Path, kills: int, explanation: str) -> None:
        """Have the shell also print this, if `oom_kill` in the file `counter` exceeds `kills` by then."""
        lines = (str(counter), str(kills), explanation.replace("\n", " "))
        with self._lock, suppress(OSError):
            if self._explanation is not None:
                # The shell ignores what remains of a longer, earlier text.
                os.pwrite(self._explanation, os.fsencode("".join(f"{line}\n" for line in lines)), 0)

    def cancel(self) -> None:
        """Have the shell exit silently, unless it is gone already."""
        with suppress(OSError):
            os.write(self._write_end, b"\n")
            if self._shell is not None:
                os.waitpid(self._shell, 0)
        os.close(self._write_end)
        self.queue.close()
        with self._lock:
            if self._explanation is not None:
                os.close(self._explanation)
            self._explanation = None
