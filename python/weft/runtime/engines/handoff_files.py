"""Handoff files, by which a started engine announces itself.

The program that starts an engine writes `.runtime/engines/<pool>-<replica>.json` once the engine answers:

    {"pool_id": "pool-0", "replica_id": "r0", "engine": "llamacpp", "engine_version": "b4000",
     "url": "http://127.0.0.1:8081", "slots_total": 4, "slots_free": 4, "device_mask": "0", "pid": 4711}

Files are identified by their content, not by their name, so it is noticed if an engine was restarted under the same
name, or if a file now describes another pool. What if a file is read while it is half written? Then it is not valid
JSON, and is read again next time; `write_handoff` avoids this by renaming a complete file into place. If a file or its
process is gone, its replica is removed. The last replica of a pool stays and is shown as not ready.

This file only reads and interprets. The processes that use it decide how often to read, and what to do then.
"""

import os
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import Meta

from weft.model.constants import COUNT_MAX
from weft.model.decoding import check_nesting
from weft.model.engine_pool import (
    DEFAULT_POOL_ID,
    DEFAULT_REPLICA_ID,
    MODELS_MAX,
    POOLS_MAX,
    PoolSnapshot,
    ReplicaKey,
    parse_device_mask,
)
from weft.model.shortening import shortened
from weft.model.text_files import decode_text
from weft.runtime.bounded_files import read_regular
from weft.runtime.files import replacing

FILE_BYTES_MAX: Final = 65_536
"""A handoff file has a few hundred bytes. A much longer file is something else."""

FILES_MAX: Final = 4 * POOLS_MAX
"""Leaves space for the files of engines that were killed. Each file is checked at every read."""

_FAILED_READS_MAX: Final = 2
"""A file is reported after this many reads with the same error. A file that is being written is complete by then."""

Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
Text = Annotated[str, Meta(min_length=1, max_length=256)]
# A plain `$` would also match before a newline. The limits are those of heartbeats: otherwise a single file could have
# every heartbeat of its node refused.
Name = Annotated[str, Meta(pattern="^[A-Za-z0-9_.-]{1,256}$(?!\n)")]


class Handoff(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a handoff file. Unknown fields are ignored, because engines write more than is used here.

    `slots` is the older name of `slots_total`. Without a `pid`, the engine counts as running while the file exists.
    """

    url: Annotated[str, Meta(pattern="^https?://[^/\\s]+.*$(?!\n)", max_length=2_048)]
    pool_id: Name = DEFAULT_POOL_ID
    replica_id: Name = DEFAULT_REPLICA_ID
    engine: Text | None = None
    engine_version: Text | None = None
    device_mask: Annotated[str, Meta(max_length=256)] | None = None
    slots: Count | None = None
    slots_total: Count | None = None
    slots_free: Count | None = None
    vram_free_bytes: Count = 0
    models_available: Annotated[list[Text], Meta(max_length=MODELS_MAX)] = []
    draining: bool = False
    health_check: bool = True
    pid: Annotated[int, Meta(ge=1, le=2**31 - 1)] | None = None


class HandoffFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file's name, and its content and time when it was last valid."""

    name: str
    handoff: Handoff
    modified_ns: int = 0


class Stamp(NamedTuple):
    """Differs after a file was changed or replaced."""

    modified_ns: int
    size_bytes: int
    inode: int


# Not strict: PowerShell writes a whole number as 4.0.
_decoder: Final = msgspec.json.Decoder(Handoff, strict=False)


class HandoffDirectory:
    """Reads a directory of handoff files. An unchanged file is not read again.

    `refuse` is called once for a file that cannot be read, with the reason. It is called only if the file is unchanged
    at the next read, since a half-written file will have changed by then. It is also called for the first file beyond
    `FILES_MAX`.
    """

    def __init__(self, path: Path, refuse: Callable[[Path, str], None] = lambda _path, _why: None) -> None:
        self._path = path
        self._refuse = refuse
        self._read: dict[str, tuple[Stamp, Handoff]] = {}
        self._unreadable: dict[str, tuple[Stamp, int]] = {}
        self._was_full = False

    def read(self) -> list[HandoffFile]:
        """Read the current files, sorted by name. A missing directory has none."""
        names = self._names()
        self._read = {name: found for name in sorted(names) if (found := self._read_changed(name)) is not None}
        self._unreadable = {name: one for name, one in self._unreadable.items() if name in names}
        return [
            HandoffFile(name=name, handoff=handoff, modified_ns=stamp.modified_ns)
            for name, (stamp, handoff) in self._read.items()
        ]

    def _names(self) -> set[str]:
        try:
            with os.scandir(self._path) as entries:
                names = list(islice((one.name for one in entries if one.name.endswith(".json")), FILES_MAX + 1))
        except OSError:
            names = []
        is_full = len(names) > FILES_MAX
        if is_full and not self._was_full:
            why = f"at most {FILES_MAX:,} files of its directory are read; remove those of engines that have exited"
            self._refuse(self._path / names[-1], why)
        self._was_full = is_full
        return set(names[:FILES_MAX])

    def _read_changed(self, name: str) -> tuple[Stamp, Handoff] | None:
        path, known = self._path / name, self._read.get(name)
        try:
            status = path.stat()
        except OSError:
            return None
        stamp = Stamp(status.st_mtime_ns, status.st_size, status.st_ino)
        if known is not None and known[0] == stamp:
            return known
        try:
            check_nesting(content := decode_text(read_regular(path, FILE_BYTES_MAX)).encode())
            handoff = _decoder.decode(content)
        except OSError as error:
            self._note_failure(path, stamp, error.strerror or str(error))
        except ValueError as error:
            self._note_failure(path, stamp, shortened(str(error)))
        else:
            self._unreadable.pop(name, None)
            return stamp, handoff
        # Most likely the file is half written. Its last valid content is used until it is valid again.
        return known

    def _note_failure(self, path: Path, stamp: Stamp, why: str) -> None:
        before, looks = self._unreadable.get(path.name, (stamp, 0))
        looks = looks + 1 if before == stamp else 1
        self._unreadable[path.name] = stamp, looks
        if looks == _FAILED_READS_MAX:
            self._refuse(path, why)


class EnginePools:
    """The pools of one machine, according to its handoff files.

    `promised` are pools that are shown, as not ready, even before any engine has started. `remark` gets a warning when
    the files describe more than `POOLS_MAX` replicas.
    """

    def __init__(self, promised: Iterable[str] = (), remark: Callable[[str], None] = lambda _: None) -> None:
        self._remark = remark
        self._was_full = False
        self._pools: dict[ReplicaKey, PoolSnapshot] = {one.replica_key: one for one in map(_empty, promised)}

    def see(self, files: Iterable[HandoffFile], is_alive: Callable[[int], bool]) -> bool:
        """Update the pools from the current files; returns whether anything changed.

        A pool without a file of a running engine is not ready. If two files describe the same replica, the last one by
        name counts, because a replaced engine may leave its file behind.
        """
        living = (one for one in files if one.handoff.pid is None or is_alive(one.handoff.pid))
        by_key = {(one.handoff.pool_id, one.handoff.replica_id): one for one in living}
        if len(by_key) > POOLS_MAX and not self._was_full:
            self._remark(
                f"the handoff files describe {len(by_key)} engines, and at most {POOLS_MAX} get work, the newest "
                "ones; remove the files of engines that have exited"
            )
        self._was_full = len(by_key) > POOLS_MAX
        newest = sorted(by_key.items(), key=lambda item: -item[1].modified_ns)
        seen = {replica_key: to_snapshot(one.handoff) for replica_key, one in newest}
        described = {pool_id for pool_id, _ in seen}
        for pool in self._pools.values():
            if pool.pool_id not in described:
                described.add(pool.pool_id)
                seen[pool.replica_key] = _unready(pool)
        # Ready replicas come first, so that the limit never drops one in favour of one that is gone.
        before, self._pools = self._pools, dict(islice(seen.items(), POOLS_MAX))
        return self._pools != before

    def snapshots(self, *, draining: bool = False) -> list[PoolSnapshot]:
        """All replicas of all pools, sorted. With `draining`, all are marked as draining."""
        pools = [self._pools[replica_key] for replica_key in sorted(self._pools)]
        return [msgspec.structs.replace(pool, draining=True) for pool in pools] if draining else pools

    @property
    def busy_slots(self) -> int:
        """The number of busy slots according to the files."""
        return sum(pool.slots_total - pool.slots_free for pool in self._pools.values() if pool.ready)


def to_snapshot(handoff: Handoff) -> PoolSnapshot:
    """Convert a handoff to a ready replica. Without a slot count, it has one slot."""
    total = handoff.slots_total if handoff.slots_total is not None else handoff.slots
    total = 1 if total is None else total
    return PoolSnapshot(
        pool_id=handoff.pool_id,
        ready=True,
        draining=handoff.draining,
        slots_free=min(total, total if handoff.slots_free is None else handoff.slots_free),
        slots_total=total,
        vram_free_bytes=handoff.vram_free_bytes,
        engine=handoff.engine,
        models_available=tuple(handoff.models_available),
        devices=parse_device_mask(handoff.device_mask) if handoff.device_mask is not None else None,
        replica_id=handoff.replica_id,
        url=handoff.url,
    )


def write_handoff(directory: Path, handoff: Handoff) -> Path:
    """Write a handoff file atomically: under another name first, then renamed."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{handoff.pool_id}-{handoff.replica_id}.json"
    fields: Mapping[str, Any] = msgspec.to_builtins(handoff)
    with replacing(path, mode=0o666) as file:
        file.write(msgspec.json.encode({name: value for name, value in fields.items() if value is not None}))
    return path


def process_is_alive(pid: int) -> bool:
    """Whether this process is running. A zombie is not."""
    try:
        # Read as bytes, because a process name can be any bytes, and the kernel may cut it in the middle of a
        # character.
        state = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0]
    except OSError, IndexError:
        return False
    return state not in (b"Z", b"X")


def _empty(pool_id: str) -> PoolSnapshot:
    return PoolSnapshot(pool_id=pool_id, ready=False, slots_free=0, slots_total=0)


def _unready(pool: PoolSnapshot) -> PoolSnapshot:
    """The pool without its engine: not ready."""
    return msgspec.structs.replace(pool, ready=False, slots_free=0, vram_free_bytes=0, url=None)
