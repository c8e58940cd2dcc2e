"""Puts and gets objects. The bytes go directly to and from the nodes, never through the coordinator.

A put writes to all targets at once, each in its own thread with its own reader, so a slow node does not delay the
others. The next suitable node replaces a target that fails. The put succeeds when a majority of the wanted copies are
on disk; the coordinator then has the missing copies made.

If the cluster has fewer object stores than copies are wanted, a majority of the stores is enough. Stores that are
silent, full or new count too, so a cluster that has lost most of its nodes is not mistaken for a small one.

A get asks one holder after the other until it has the correct bytes. If a holder returns wrong bytes, the client
reports that, and the holder verifies its copy.
"""

import contextlib
import hashlib
import io
import os
import random
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from msgspec import Struct

from weft.api.client.flow import Flow, Pause, now
from weft.api.names import NameInfo
from weft.api.objects import NOT_LISTED_YET, ObjectInfo, ObjectTargets, Upload
from weft.client.connection.session import Session
from weft.client.objects.file_target import fetch_into_file, fetch_into_path, writable_bytes
from weft.client.objects.kept_holders import KeptHolders
from weft.client.objects.object_content import (
    BufferSink,
    BytesSource,
    CountedSink,
    CountedSource,
    FileSink,
    FileSource,
    Progress,
    ProgressCounter,
    open_content,
)
from weft.client.objects.object_names import (
    HASH_DIGITS,
    find_object,
    no_object,
    whole_hash,
    without_scheme,
)
from weft.client.objects.object_reader import ObjectReader, StoredFile
from weft.dataplane.buffers import memory_of
from weft.dataplane.object_messages import READ_BYTES_MAX
from weft.dataplane.object_store_client import Holder, Sink, Source
from weft.model.errors import (
    BadArgument,
    InvalidField,
    NotFound,
    ObjectConflict,
    ObjectCorrupt,
    ObjectNotFound,
    ObjectNotStored,
    ObjectUnavailable,
    WeftError,
)
from weft.model.object import CHUNK_BYTES, ObjectHash, chunk_count, chunk_size
from weft.model.object_name import OWN_FOLDER, parse_object_name
from weft.runtime.call_threads import CallThreads

_TARGETS_AT_ONCE: Final = 8
"""Threads of one put; each keeps a chunk in memory."""
_REPORTED_MS: Final = 10_000
"""How long a put waits for the coordinator to learn what the nodes hold, before and after the transfer."""
_RECHECK_S: Final = 0.5
_AWAITED_NODES_MAX: Final = 48
"""So many of the longest node ids fit into a URL."""


class Stored(Struct, frozen=True, kw_only=True):
    """The result of a put: `nodes` have the object on disk, and `reasons` say why other nodes do not.

    `wanted` is the number of copies wanted, which may exceed the number of nodes in a small cluster. It `is_new`
    if no node had it before.
    """

    object_hash: ObjectHash
    size_bytes: int
    wanted: int
    nodes: tuple[str, ...]
    reasons: Mapping[str, str]
    is_new: bool = False


class Objects:
    """The objects of a cluster."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._holders = KeptHolders(session)

    def put(self, content: Any, replicas: int, *, name: str | None = None, progress: Progress | None = None) -> Stored:
        """Store an object on `replicas` nodes, and then give it its name, if it has one.

        Raises `ObjectNotStored` when it could not store a majority of the copies.
        """
        if name is not None:
            # A wrong name is refused before a long transfer.
            name = parse_object_name(without_scheme(name))
        stored = self._put_content(content, replicas, progress)
        if name is not None:
            self._session.ask(self._session.coordinator.name_object(name, stored.object_hash))
        return stored

    def put_hashed(self, descriptor: int, object_hash: ObjectHash, replicas: int) -> Stored:
        """Store a regular file whose hash the caller has computed. Raises like `put`."""
        return self._put(object_hash, os.fstat(descriptor).st_size, FileSource(descriptor), replicas, None)

    def _put_content(self, content: Any, replicas: int, progress: Progress | None) -> Stored:
        if replicas < 1:
            raise BadArgument(f"an object needs at least one copy, not {replicas}")
        with open_content(content) as opened:
            if isinstance(opened, memoryview):
                object_hash, size_bytes = ObjectHash(hashlib.sha256(opened).hexdigest()), len(opened)
                return self._put(object_hash, size_bytes, BytesSource(opened), replicas, progress)
            object_hash = _hash_of(opened)
            # The number of bytes hashed. The file's reported length may differ.
            return self._put(object_hash, opened.tell(), FileSource(opened.fileno()), replicas, progress)

    def _put(
        self,
        object_hash: ObjectHash,
        size_bytes: int,
        source: Source,
        replicas: int,
        progress: Progress | None,
    ) -> Stored:
        coordinator = self._session.coordinator
        upload = self._session.ask(coordinator.begin_upload(object_hash, size_bytes, replicas))
        registered = upload.object
        if registered.size != size_bytes:
            raise ObjectConflict(
                f"object {object_hash} is registered with {registered.size} bytes and has {size_bytes}",
                hash=object_hash,
                size_bytes=size_bytes,
                registered_bytes=registered.size,
            )
        if progress is not None:
            source = CountedSource(source, ProgressCounter(progress))
        try:
            stored, reasons = self._put_on_targets(upload, source)
        except BadArgument:
            if not (registered.replicas or registered.offline):
                # The content has changed or cannot be read any more, so nothing will ever have this hash.
                with contextlib.suppress(WeftError):
                    self._session.ask(coordinator.delete_object(object_hash))
            raise
        if 2 * len(stored) <= min(registered.rf, len(stored) + len(reasons)) or not stored:
            # The hash stays registered: another program may be putting the same object at this moment.
            why = "; ".join(f"{node_id}: {reason}".removesuffix(".") for node_id, reason in reasons.items())
            raise ObjectNotStored(
                f"object {object_hash} is on {len(stored)} of {registered.rf} nodes: "
                f"{why or 'no node keeps objects here'}; fix that and put it again, or remove "
                "it with `weft object remove`",
                hash=object_hash,
                nodes=stored,
                reasons=reasons,
            )
        self._session.ask(_await_holders(self._session, registered, stored))
        return Stored(
            object_hash=object_hash,
            size_bytes=size_bytes,
            wanted=registered.rf,
            nodes=tuple(stored),
            reasons=reasons,
            is_new=not (registered.replicas or registered.offline),
        )

    def get(self, object_hash: str, into: Any, *, progress: Progress | None = None) -> "bytes | int":
        """Fetch an object and verify it: to a path, an open file or memory, or as bytes.

        `object_hash` is its name, its hash, or at least the first 16 digits of the hash.
        """
        found = self.locate(object_hash)

        def fill(descriptor: int) -> None:
            def open_sink() -> Sink:
                sink = FileSink(descriptor)
                return sink if progress is None else CountedSink(sink, ProgressCounter(progress, found.size))

            self._get(found, open_sink)

        if into is None:
            return self.read(found)
        if isinstance(into, str | os.PathLike):
            fetch_into_path(fill, into)
            return found.size
        try:
            memory = memory_of(into)
        except BadArgument:
            if not hasattr(into, "write"):
                raise
            fetch_into_file(fill, into)
        else:
            target = writable_bytes(memory, found.size)
            self._get(found, lambda: BufferSink(target))
        return found.size

    def read(self, found: ObjectInfo) -> bytes:
        """Fetch and verify an object that was located."""
        if found.size <= READ_BYTES_MAX:
            return bytes(self._read_part(found, range(found.size)))
        buffer = bytearray(found.size)
        self._get(found, lambda: BufferSink(memoryview(buffer)))
        return bytes(buffer)

    def open(self, name: str, found: ObjectInfo | None = None) -> io.BufferedReader:
        """Open an object for reading any part of it, like a file. Pass `found` if the name was located already.

        Only the blocks that are read are fetched, and more during a sequential scan. Each block has 64 KiB, and is
        checked against the digest that was stored with the object.
        """
        found = found or self.locate(name)
        return StoredFile(ObjectReader(name, found.size, partial(self._read_part, found)))

    def names(self, under: str = "", *, shallow: bool = False) -> Iterator[NameInfo]:
        """Yield the names in a folder and below it, in order; all names by default.

        Folders that programs have made in a mounted folder are left out. With `shallow`, the names in a subfolder may
        be skipped after its first file.
        """
        after = ""
        while True:
            page = self._session.ask(
                self._session.coordinator.names(without_scheme(under), after=after, shallow=shallow)
            )
            yield from (one for one in page.names if is_listed(one))
            if page.next is None:
                return
            after = page.next

    def remove(self, object_hash: str) -> None:
        """Delete an object. Its holders free the space later.

        Args:
            object_hash: The whole hash, or a name. A name is removed, and its object is deleted unless it has another
                name. A prefix of a hash is not accepted, because it could be the name of an object that was removed
                before.

        Raises:
            ObjectNotFound: There is no such object.

        >>> digest = cluster.put(b"temporary", name="scratch/file")
        >>> cluster.objects.remove("scratch/file")
        >>> list(cluster.names("scratch"))
        []
        """
        coordinator, object_hash = self._session.coordinator, without_scheme(object_hash)
        try:
            self._session.ask(coordinator.unname_object(parse_object_name(object_hash), with_object=True))
        except InvalidField, NotFound:
            name = whole_hash(object_hash)
        else:
            return
        try:
            self._session.ask(coordinator.delete_object(name))
        except ObjectNotFound as error:
            raise no_object(name, HASH_DIGITS) from error

    def locate(self, object_hash: str) -> ObjectInfo:
        """An object and its holders, by name, hash or the first 16 digits of the hash. Raises `ObjectNotFound`."""
        return self._session.ask(find_object(self._session.coordinator, without_scheme(object_hash)))

    def _put_on_targets(self, upload: Upload, source: Source) -> tuple[list[str], dict[str, str]]:
        """Return the nodes that stored it, and for the others the reason, whether or not they were tried.

        Raises `BadArgument` if the content has changed since it was hashed, because no other node would take it either.
        """
        object_hash, size_bytes, wanted = ObjectHash(upload.object.hash), upload.object.size, upload.object.rf

        def put(holder: Holder, errand: int) -> None:
            holder.put(object_hash, size_bytes, source, errand)

        known: ObjectTargets | None = upload.targets
        stored: list[str] = []
        reasons: dict[str, str] = {}
        passed_over: dict[str, str] = {}
        with CallThreads(_TARGETS_AT_ONCE, "weft put") as threads:
            while len(stored) < wanted:
                answer = self._session.ask(_await_targets(self._session, object_hash, sorted(reasons), known))
                known, passed_over = None, answer.passed_over
                fresh = [node_id for node_id in answer.targets if node_id not in stored][: wanted - len(stored)]
                if not fresh:
                    break
                if isinstance(source, CountedSource):
                    source.expect(size_bytes * len(fresh))
                self._holders.prepare(fresh)
                tries = {node_id: threads.submit(self._holders.use, node_id, put) for node_id in fresh}
                for node_id, attempt in tries.items():
                    try:
                        attempt.result()
                        stored.append(node_id)
                    except BadArgument:
                        # The content cannot be read to its end.
                        raise
                    except WeftError as error:
                        if isinstance(error, ObjectCorrupt):
                            _check_unchanged(object_hash, size_bytes, source)
                        reasons[node_id] = str(error)
                if {*answer.targets} <= {*stored}:
                    # A small cluster has no further node to ask for.
                    break
        others = {node_id: why for node_id, why in passed_over.items() if node_id not in stored}
        return sorted(stored), {**others, **reasons}

    def _get(self, found: ObjectInfo, open_sink: "Callable[[], Sink]") -> None:
        """Fetch the object into a new sink, from the first holder that works."""
        if found.size <= READ_BYTES_MAX:
            open_sink().append(memoryview(self._read_part(found, range(found.size))))
            return
        self._from_any_holder(
            found, lambda holder, errand: holder.get(ObjectHash(found.hash), found.size, open_sink(), errand)
        )

    def _read_part(self, found: ObjectInfo, part: range) -> bytes | bytearray:
        return self._from_any_holder(
            found, lambda holder, errand: holder.read(ObjectHash(found.hash), found.size, part, errand)
        )

    def _from_any_holder[T](self, found: ObjectInfo, work: Callable[[Holder, int], T]) -> T:
        """The result of the first holder with which the work succeeds."""
        object_hash = ObjectHash(found.hash)
        holders = list(found.replicas)
        # Random order, so that many readers of one object do not all start with the same holder.
        random.shuffle(holders)
        reasons: dict[str, str] = {}
        for node_id in holders:
            self._holders.prepare([node_id])
            try:
                return self._holders.use(node_id, work)
            except (ObjectCorrupt, ObjectNotFound) as error:
                reasons[node_id] = str(error)
                self._report_wrong_copy(object_hash, node_id)
            except WeftError as error:
                reasons[node_id] = str(error)
        why = "; ".join(f"{node_id}: {reason}" for node_id, reason in reasons.items())
        raise ObjectUnavailable(
            f"object {object_hash} is unavailable: {why or 'no available node holds a copy'}",
            hash=object_hash,
            reasons=reasons,
        )

    def _report_wrong_copy(self, object_hash: ObjectHash, node_id: str) -> None:
        """Report a holder whose bytes were wrong, so that it checks its copy. The get does not depend on this."""
        with contextlib.suppress(WeftError):
            self._session.ask(self._session.coordinator.mark_missing(object_hash, node_id))


def is_listed(named: NameInfo) -> bool:
    """Whether programs see a name in lists: it is neither a folder nor one of Weft's own."""
    return not named.is_folder and not named.name.startswith(f"{OWN_FOLDER}/")


def _hash_of(file: Any) -> ObjectHash:
    try:
        return ObjectHash(hashlib.file_digest(file, "sha256").hexdigest())
    except OSError as error:
        raise BadArgument(f"{file.name} cannot be read: {error.strerror}") from error


def _check_unchanged(object_hash: ObjectHash, size_bytes: int, source: Source) -> None:
    """Hash the content again. Raises `BadArgument` if it is not the object any more."""
    whole = hashlib.sha256()
    buffer = memoryview(bytearray(min(size_bytes, CHUNK_BYTES)))
    for index in range(chunk_count(size_bytes)):
        chunk = buffer[: chunk_size(size_bytes, index)]
        source.read_chunk(index, chunk)
        whole.update(chunk)
    if whole.hexdigest() != object_hash:
        raise BadArgument("the content changed during the put; put it again when nothing writes to it")


def _await_targets(
    session: Session, object_hash: ObjectHash, without: list[str], known: ObjectTargets | None
) -> Flow[ObjectTargets]:
    """The nodes to store an object on. A coordinator that has just started knows too few, until the others report."""
    deadline_s = (yield from now()) + _REPORTED_MS / 1_000
    answer = known or (yield from session.coordinator.object_targets(object_hash, without))
    while True:
        is_early = len(answer.targets) <= len(answer.passed_over) and NOT_LISTED_YET in answer.passed_over.values()
        if not is_early or (yield from now()) > deadline_s:
            return answer
        yield Pause(_RECHECK_S)
        answer = yield from session.coordinator.object_targets(object_hash, without)


def _await_holders(session: Session, found: ObjectInfo, nodes: list[str]) -> Flow[None]:
    """Wait until the coordinator has a report from all these nodes, or the time is over."""
    deadline_s = (yield from now()) + _REPORTED_MS / 1_000
    awaited: list[str] = []
    while missing := sorted({*nodes} - {*found.replicas, *found.offline}):
        if (yield from now()) > deadline_s:
            return
        if missing[0] in awaited:
            # A coordinator that is stopping does not wait.
            yield Pause(_RECHECK_S)
        awaited = missing[:_AWAITED_NODES_MAX]
        found = yield from session.coordinator.await_holders(found.hash, awaited)
