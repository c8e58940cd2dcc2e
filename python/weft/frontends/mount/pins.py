"""Pins: names that keep a large object while a program has it open.

A program that reads a file goes on with the old content when any machine removes or replaces the file. Small objects
are read when they are opened. A larger one gets a second name meanwhile, because it is deleted with its last name:

.weft/open/HASH/RANDOM      a program has the object open
.weft/removed/HASH          the object was removed meanwhile, and goes with the last of these programs

Whoever removes the last pin looks for the second name afterwards, and whoever makes the second name looks for pins
afterwards, so one of them always deletes the object.
"""

import secrets
import time
from contextlib import suppress
from datetime import datetime
from typing import Final

from weft.client.cluster import Cluster
from weft.model.errors import ObjectNotFound, WeftError
from weft.model.object import ObjectHash
from weft.model.object_name import OWN_FOLDER

_OPEN: Final = f"{OWN_FOLDER}/open"
_REMOVED: Final = f"{OWN_FOLDER}/removed"
_ABANDONED_S: Final = 7 * 24 * 3600.0
"""The age of a pin that a killed mount has left. Few programs read one file for a week."""


class Pins:
    """The pins of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def pin(self, object_hash: ObjectHash) -> str:
        """Keep an object until `unpin` is called with the result. Raises ObjectNotFound."""
        name = f"{_OPEN}/{object_hash}/{secrets.token_hex(8)}"
        self._cluster.ask(self._cluster.coordinator.name_object(name, object_hash))
        return name

    def unpin(self, name: str) -> None:
        """Remove a pin, and the object too if it was removed meanwhile."""
        object_hash = ObjectHash(name.split("/")[2])
        self._unname(name, with_object=False)
        if not self._is_pinned(object_hash):
            self._unname(f"{_REMOVED}/{object_hash}", with_object=True)

    def delete_later(self, object_hash: ObjectHash) -> None:
        """Delete an object that has lost its name, once no program has it open."""
        if not self._is_pinned(object_hash):
            return
        removed = f"{_REMOVED}/{object_hash}"
        with suppress(ObjectNotFound):
            self._cluster.ask(self._cluster.coordinator.name_object(removed, object_hash))
        if not self._is_pinned(object_hash):
            self._unname(removed, with_object=True)

    def end_abandoned(self) -> None:
        """Remove the pins of mounts that were killed long ago."""
        with suppress(WeftError):
            for named in self._cluster.ask(self._cluster.coordinator.names(_OPEN)).names:
                if time.time() - datetime.fromisoformat(named.named_at).timestamp() > _ABANDONED_S:
                    self.unpin(named.name)

    def _is_pinned(self, object_hash: ObjectHash) -> bool:
        return bool(self._cluster.ask(self._cluster.coordinator.names(f"{_OPEN}/{object_hash}", limit=1)).names)

    def _unname(self, name: str, *, with_object: bool) -> None:
        with suppress(ObjectNotFound):
            self._cluster.ask(self._cluster.coordinator.unname_object(name, with_object=with_object))
