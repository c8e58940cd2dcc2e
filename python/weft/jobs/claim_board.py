"""Lets the jobs in a cgroup tell each other how much of its memory they use.

Each number is the length of a read lock on the cgroup's directory. Every process that sees the cgroup can set and query
such locks, whatever its user and namespaces, and they end with the process. No file has to be writable or removed.
"""

import fcntl
import os
import secrets
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from weft.model.constants import MIB

_FLOCK: Final = struct.Struct("hhqqi4x")
_FIELD_SPAN: Final = 1 << 32
"""Each field has a range of offsets of its own, in which its lock is one longer than its value in MiB."""
_SLOT_COUNT: Final = 1 << 28
"""Slots are drawn at random, so that no job has to wait for another."""


class Claim(NamedTuple):
    """What a job tells the others. The sizes are in terms of `--local`."""

    held_bytes: int
    """What it has now."""
    wanted_bytes: int
    """What it could use soon."""
    claimed_bytes: int
    """What it may have without asking again."""
    is_flexible: bool
    """Whether it adapts to the others, because the user gave it no `--local`."""


_FIELD_COUNT: Final = len(Claim._fields)


class ClaimBoard:
    """One job's access to the claims in a cgroup. Its methods raise OSError."""

    def __init__(self, folder: Path) -> None:
        self._descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        self._first_field = secrets.randbelow(_SLOT_COUNT) * _FIELD_COUNT
        self._posted: list[int] = []

    def post(self, claim: Claim) -> None:
        """Set this job's claim."""
        values = [claim.held_bytes // MIB, claim.wanted_bytes // MIB, claim.claimed_bytes // MIB, claim.is_flexible]
        if values == self._posted:
            return
        for field, value in enumerate(values, self._first_field):
            start, length = field * _FIELD_SPAN, value + 1
            self._call(fcntl.F_OFD_SETLK, fcntl.F_RDLCK, start, length)
            self._call(fcntl.F_OFD_SETLK, fcntl.F_UNLCK, start + length, _FIELD_SPAN - length)
        self._posted = values

    def read_others(self) -> list[Claim]:
        """The claims of the other jobs, except those that are still being posted for the first time."""
        values = {start // _FIELD_SPAN: length - 1 for start, length in self._locks()}
        claims = list[Claim]()
        for first in {field - field % _FIELD_COUNT for field in values}:
            fields = range(first, first + _FIELD_COUNT)
            if all(field in values for field in fields):
                held, wanted, claimed, is_flexible = (values[field] for field in fields)
                claims.append(Claim(held * MIB, wanted * MIB, claimed * MIB, bool(is_flexible)))
        return claims

    def close(self) -> None:
        """Withdraw this job's claim."""
        os.close(self._descriptor)

    def _locks(self) -> Iterator[tuple[int, int]]:
        """The start and length of the others' locks. A query finds any one in a range, which splits the range."""
        ranges = [(0, _SLOT_COUNT * _FIELD_COUNT * _FIELD_SPAN)]
        while ranges:
            low, high = ranges.pop()
            if low >= high:
                continue
            kind, start, length = self._call(fcntl.F_OFD_GETLK, fcntl.F_WRLCK, low, high - low)
            if kind != fcntl.F_UNLCK and start % _FIELD_SPAN == 0 and 0 < length < _FIELD_SPAN:
                yield start, length
                ranges += [(low, start), (start + _FIELD_SPAN, high)]

    def _call(self, command: int, kind: int, start: int, length: int) -> tuple[int, int, int]:
        result = fcntl.fcntl(self._descriptor, command, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
        kind, _, start, length, _ = _FLOCK.unpack(result)
        return kind, start, length
