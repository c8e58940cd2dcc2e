"""Replaces the accepted API tokens while the process runs: reads the token file again when it changes, and on SIGHUP.

What if the file is half written, empty or gone at that moment? The current tokens stay valid, a log line says why, and
the next check reads the file again. Replacing the file by renaming avoids this. What if the file holds a weak token,
which would have been refused at the start? Then the whole file is refused in the same way.
"""

import asyncio
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from weft.api.server import Gate
from weft.config import read_token_file
from weft.model.errors import Misconfigured
from weft.runtime.telemetry import Log

LOOK_S: Final = 1.0
"""How often the file is checked for changes. A check is one system call, and tokens do not change more often."""

Stamp = tuple[int, int, int]


class TokenFile:
    """Gives a gate its tokens: fixed ones and those of a file. `check` raises for unacceptable ones."""

    def __init__(
        self, gate: Gate, fixed: Iterable[str], path: Path, log: Log, check: Callable[[tuple[str, ...]], None]
    ) -> None:
        self._gate = gate
        self._fixed = tuple(fixed)
        self._path = path
        self._log = log
        self._check = check
        self._stamp: Stamp | None = None
        self._failed = False

    def check_file(self, *, always: bool = False) -> None:
        """Read the file if it has changed, or `always`."""
        stamp = self._stamp_now()
        if stamp == self._stamp and not always and not self._failed:
            return
        try:
            tokens = read_token_file(self._path)
            self._check(tokens)
        except Misconfigured as error:
            if not self._failed or always:
                self._log.warning("the token file was rejected; the current tokens stay valid", reason=error.message)
            self._failed = True
            return
        self._stamp, self._failed = stamp, False
        self._gate.accept((*self._fixed, *tokens))
        self._log.info("tokens read", count=len(tokens), path=str(self._path))

    async def watch(self) -> None:
        """Check the file periodically until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            self.check_file()

    def _stamp_now(self) -> Stamp | None:
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino
