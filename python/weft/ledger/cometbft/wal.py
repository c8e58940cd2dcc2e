"""Deletes the old files of CometBFT's write-ahead log, of which it would keep 1 GiB.

CometBFT begins a new file every 10 MiB, and after a crash reads only what follows the end of its last block.
"""

import contextlib
from pathlib import Path
from typing import Final

from weft.ledger.cometbft.home import DATA

_BLOCKS_LATER: Final = 2
"""The end of a block is logged before its commit, so that of the next block may already be in a full file."""


class WalPruner:
    """Prunes the log in the home directory of a running CometBFT."""

    def __init__(self, home: Path) -> None:
        self._folder = home / DATA / "cs.wal"
        self._full: list[Path] = []
        self._height = 0

    def prune(self, height: int) -> None:
        """Delete the files that were full two blocks before `height`, which CometBFT itself has reached."""
        if self._full and height < self._height + _BLOCKS_LATER:
            return
        with contextlib.suppress(OSError):  # CometBFT reports a failing disk.
            for path in self._full:
                path.unlink(missing_ok=True)
        self._full, self._height = list(self._folder.glob("wal.[0-9][0-9][0-9]*")), height
