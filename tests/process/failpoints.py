"""Kills the process with SIGKILL at a named step, by wrapping its ports. The product itself contains no such code.

    point = Failpoint("append.after", count=7)
    coordinator = Coordinator(KilledJournal(journal, point), …, snapshots=KilledFolder(directory, key, point))

The steps are append.before, append.after (committed but not answered), trim.before, trim.after, and for a snapshot
write.before, write.after, name.before, name.after, sync.before, sync.after, remove.before, remove.after.
"""

import os
import signal
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from weft.ledger.availability.layer import Layer, Receipt
from weft.ledger.availability.wrapped_layer import WrappedLayer
from weft.ledger.journal import Journal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.batch import SealedBatch
from weft.model.ids import Position
from weft.model.signing_keys import SigningKey

_WRITES: Final = ("append", "trim", "write", "name", "sync", "remove")
STEPS: Final = tuple(f"{verb}.{when}" for verb in _WRITES for when in ("before", "after"))
_SHIPS: Final = ("ship", "fall", "bring")
SHIPPING_STEPS: Final = tuple(f"{verb}.{when}" for verb in _SHIPS for when in ("before", "after"))
"""The puts of a batch: to the primary, to a fallback, and to the primary after an outage. Then its cursor is stored."""


class Failpoint:
    """Kills the process when its step is reached for the `count`-th time."""

    def __init__(self, step: str, count: int = 1) -> None:
        assert step in STEPS + SHIPPING_STEPS, f"{step} is not one of {', '.join(STEPS + SHIPPING_STEPS)}"
        self._step = step
        self._left = count

    def passed(self, step: str) -> None:
        """Called at each step. May kill the process."""
        if step == self._step:
            self._left -= 1
            if self._left == 0:
                os.kill(os.getpid(), signal.SIGKILL)


class KilledJournal:
    """A journal whose process may be killed before or after a write."""

    def __init__(self, inner: Journal, point: Failpoint) -> None:
        self._inner = inner
        self._point = point

    def __getattr__(self, name: str) -> object:
        return getattr(self._inner, name)

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch."""
        self._point.passed("append.before")
        await self._inner.append(sealed, expected_position)
        self._point.passed("append.after")

    async def trim(self, before: Position) -> None:
        """Delete old batches."""
        self._point.passed("trim.before")
        await self._inner.trim(before)
        self._point.passed("trim.after")


class KilledLayer(WrappedLayer):
    """A layer whose client process may be killed before or after a put."""

    def __init__(self, inner: Layer, point: Failpoint, verb: Callable[[], str]) -> None:
        super().__init__(inner)
        self._point = point
        self._verb = verb

    async def put(self, blob: bytes) -> Receipt:
        verb = self._verb()
        self._point.passed(f"{verb}.before")
        receipt = await super().put(blob)
        self._point.passed(f"{verb}.after")
        return receipt


class KilledFolder(SnapshotFolder):
    """A snapshot folder whose process may be killed at any step of writing a snapshot."""

    def __init__(self, directory: Path, key: SigningKey, point: Failpoint) -> None:
        super().__init__(directory, key)
        self._point = point

    def _write_file(self, path: Path, envelopes: Iterable[bytes]) -> None:
        self._point.passed("write.before")
        super()._write_file(path, envelopes)
        self._point.passed("write.after")

    def _name(self, unfinished: Path, path: Path) -> None:
        self._point.passed("name.before")
        super()._name(unfinished, path)
        self._point.passed("name.after")

    def _sync_directory(self) -> None:
        self._point.passed("sync.before")
        super()._sync_directory()
        self._point.passed("sync.after")

    def _remove_old(self) -> None:
        self._point.passed("remove.before")
        super()._remove_old()
        self._point.passed("remove.after")
