"""Stores a new version of a named object without losing what other programs have stored meanwhile.

The coordinator names a version only if the name still leads to the version that it was made from. An append that loses
this race is repeated on the winner's content, and so is a rename.
"""

import io
import os
import random
import secrets
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import UNSET, UnsetType

from weft.api.names import NameInfo
from weft.client.cluster import Cluster
from weft.client.objects.temporary_files import ScratchFile
from weft.model.errors import ObjectNotFound, ObjectReplaced, ObjectUnavailable, WeftError
from weft.model.object import REPLICA_COUNT, ObjectHash
from weft.model.object_name import OWN_FOLDER, FileAttributes

_PUTS_MAX: Final = 5
"""How often a content is stored that another program deletes at the same moment."""
_ROUNDS_MAX: Final = 100
"""One of the competing programs wins each round, so this is reached only with dozens of them."""
_PAUSE_MAX_S: Final = 1.0
_PART_BYTES: Final = 1 << 20


class NewVersions:
    """Names versions with these `attributes`. With `with_replaced`, each deletes the object that it replaces."""

    def __init__(
        self, cluster: Cluster, name: str, attributes: FileAttributes | None = None, *, with_replaced: bool = False
    ) -> None:
        self._cluster = cluster
        self._name = name
        self._attributes = attributes
        self._with_replaced = with_replaced

    def store(
        self, descriptor: int, expected: str | UnsetType | None = UNSET, *, known_hash: ObjectHash | None = None
    ) -> NameInfo:
        """Store a file. Raises ObjectReplaced unless the name leads to the `expected` hash, or for None to nothing.

        `known_hash` is the file's own hash, if the caller has computed it.
        """
        for _ in range(_PUTS_MAX - 1):
            # Until it has a name, another program may delete an equal object.
            with suppress(ObjectNotFound):
                return self._put_and_name(descriptor, expected, known_hash)
        return self._put_and_name(descriptor, expected, known_hash)

    def append(self, descriptor: int, offset: int) -> NameInfo:
        """Add a file's bytes from an offset on to whatever the name leads to. Raises ObjectReplaced if it gives up."""
        for attempt in range(_ROUNDS_MAX):
            began_s, current = time.monotonic(), self._current()
            try:
                return self._append_to(current, descriptor, offset)
            except ObjectReplaced:
                pass
            except ObjectNotFound, ObjectUnavailable:
                # A version may be deleted as soon as it is replaced.
                if self._current() == current:
                    raise
            # A random pause keeps the same program from losing every round.
            time.sleep(min(_PAUSE_MAX_S, random.uniform(0, attempt * (time.monotonic() - began_s))))  # noqa: S311
        raise ObjectReplaced(
            f"other programs changed {self._name!r} during each of {_ROUNDS_MAX} attempts to append to it, so nothing "
            "was appended; give each program its own file",
            name=self._name,
        )

    def _append_to(self, current: str | None, descriptor: int, offset: int) -> NameInfo:
        with io.BufferedWriter(ScratchFile()) as joined:
            if current is not None:
                with self._cluster.open(current) as earlier:
                    shutil.copyfileobj(earlier, joined)
            while part := os.pread(descriptor, _PART_BYTES, offset):
                offset += joined.write(part)
            joined.flush()
            return self.store(joined.fileno(), current)

    def _current(self) -> str | None:
        try:
            named = self._cluster.ask(self._cluster.coordinator.named(self._name))
        except ObjectNotFound:
            return None
        return None if named.size is None else named.hash

    def _put_and_name(
        self, descriptor: int, expected: str | UnsetType | None, known_hash: ObjectHash | None
    ) -> NameInfo:
        if known_hash is None:
            stored = self._cluster.objects.put(f"/proc/self/fd/{descriptor}", REPLICA_COUNT)
        else:
            stored = self._cluster.objects.put_hashed(descriptor, known_hash, REPLICA_COUNT)
        naming = self._cluster.coordinator.name_object(
            self._name,
            stored.object_hash,
            attributes=self._attributes,
            with_replaced=self._with_replaced,
            expected=expected,
        )
        try:
            return self._cluster.ask(naming)
        except ObjectReplaced:
            # An older object may be known by its hash alone. New files, folders and links use the empty one.
            if stored.is_new and stored.size_bytes:
                self._discard(stored.object_hash)
            raise

    def _discard(self, object_hash: str) -> None:
        """Delete an object unless it has a name. Only the removal of a name checks that atomically."""
        name, coordinator = f"{OWN_FOLDER}/refused/{secrets.token_hex(8)}", self._cluster.coordinator
        with suppress(WeftError):
            self._cluster.ask(coordinator.name_object(name, object_hash))
            self._cluster.ask(coordinator.unname_object(name, with_object=True))


def remove_moved(cluster: Cluster, name: str, copied_hash: str, copy: Callable[[NameInfo], object]) -> None:
    """Remove the old name of a renamed object. A version that was stored since the copy is passed to `copy` first."""
    for _ in range(_ROUNDS_MAX - 1):
        with suppress(ObjectReplaced):
            cluster.ask(cluster.coordinator.unname_object(name, expected=copied_hash))
            return
        copy(newer := cluster.ask(cluster.coordinator.named(name)))
        copied_hash = newer.hash
    cluster.ask(cluster.coordinator.unname_object(name, expected=copied_hash))
