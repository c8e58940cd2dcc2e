"""Prints why a job has died if `weft run` is killed. A shell does that when its pipe from this process closes."""

import os
import signal
from contextlib import suppress
from typing import Final

from weft.cli.run.unservable_programs import SHELL

_SCRIPT: Final = 'read -r line || echo "$NOTICE" >&2'
_NOTICE: Final = "weft: `weft run` was killed, and the job's paged memory is lost with it"


class DeathNotice:
    """Armed until `cancel` is called. Does nothing if no shell can be started."""

    def __init__(self) -> None:
        self._shell: int | None = None
        read_end, self._write_end = os.pipe()
        with suppress(OSError):
            # Its own process group escapes signals to the job's. SIGTERM must work, because it is cleaned up like a
            # process that the job has left in the background.
            self._shell = os.posix_spawn(
                SHELL,
                [SHELL.name, "-c", _SCRIPT],
                {"NOTICE": _NOTICE},
                file_actions=[(os.POSIX_SPAWN_DUP2, read_end, 0), (os.POSIX_SPAWN_CLOSE, 1)],
                setpgroup=0,
                setsigmask=(),
                setsigdef=(signal.SIGTERM,),
            )
        os.close(read_end)

    def cancel(self) -> None:
        """Have the shell exit silently, unless it is gone already."""
        with suppress(OSError):
            os.write(self._write_end, b"\n")
            if self._shell is not None:
                os.waitpid(self._shell, 0)
        os.close(self._write_end)
