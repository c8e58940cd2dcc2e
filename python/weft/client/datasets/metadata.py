"""Listings and attributes, cached in this process and in the pool until their TTL ends. Errors are never cached."""

import errno
import math
import os
import posixpath
import stat
import threading
import time
from collections import OrderedDict
from typing import Final

from weft.client.datasets.listing import Listing, encode_listing
from weft.client.datasets.shared_store import SharedStore
from weft.client.datasets.source import Info, Source, Uncacheable, digest
from weft.runtime import forked_children

KERNEL_PART: Final = 0.2
"""The part of the TTL for which the kernel caches a mount's attributes. The pool and this process share the rest."""
_OWN_PART: Final = (1 - KERNEL_PART) / 2
_LOCAL_BYTES_MAX: Final = 512 << 20
_RECORD_BYTES: Final = 400
"""What Python needs for a cached record, besides its content."""
_LINKS_MAX: Final = 40
_ITSELF: Final = "."


class _Linked(Exception):  # noqa: N818 - it never leaves this module.
    """A path leads through a link. The argument is the real path."""


class Metadata:
    """A source is *immutable* if `ttl_s` is infinite. If it is 0, every call asks the source."""

    def __init__(self, source: Source, store: SharedStore, ttl_s: float) -> None:
        self._source, self._store, self._ttl_s = source, store, ttl_s
        self._records: OrderedDict[tuple[str, str], tuple[float, Listing]] = OrderedDict()
        self._bypasses_pool_until_s = 0.0
        self.inherit()
        forked_children.remember(self)

    def inherit(self) -> None:
        """Recover from a fork, at which another thread may have held the lock."""
        self._lock = threading.Lock()
        self._size_bytes = sum(len(listing.content) + _RECORD_BYTES for _, listing in self._records.values())

    def invalidate(self) -> None:
        """Use nothing that has been cached so far, unless the source is immutable."""
        if not math.isinf(self._ttl_s):
            with self._lock:
                self._records.clear()
                self._size_bytes, self._bypasses_pool_until_s = 0, time.monotonic() + _OWN_PART * self._ttl_s

    def listing(self, folder: str) -> Listing:
        """The entries of a folder."""
        return self._local("list", folder) or self._shared("list", folder)

    def entry(self, path: str, *, is_below_root: bool = True, prefers_folder: bool = False) -> Info:
        """See `Source.stat`.

        Outside the dataset's root, a listing does not prove that a name is missing: the next dataset may appear there.
        """
        kind = "tree" if prefers_folder else "stat"
        if (own := self._local(kind, path)) is not None:
            return next(iter(own))[1]
        if (listing := self._listing_above(path)) is not None and (prefers_folder or listing.is_complete):
            if (found := listing.find(posixpath.basename(path))) is not None:
                return found
            if is_below_root and not {"?", "#"} & set(path):  # These may select a version of an object.
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        if math.isinf(self._ttl_s):
            return next(iter(self._shared(kind, path)))[1]
        began_s = time.monotonic()
        self.note(path, info := self._source.stat(path, prefers_folder), began_s, prefers_folder=prefers_folder)
        return info

    def resolve(self, path: str, *, is_below_root: bool = True, prefers_folder: bool = False) -> tuple[str, Info]:
        """The path that links lead to, and what is there."""
        for _ in range(_LINKS_MAX):
            info = self.entry(path, is_below_root=is_below_root, prefers_folder=prefers_folder)
            if not stat.S_ISLNK(info.mode):
                return path, info
            path, is_below_root = posixpath.join(posixpath.dirname(path), os.fsdecode(info.target)), False
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)

    def note(self, path: str, info: Info, seen_s: float, *, prefers_folder: bool) -> None:
        """Remember what the source has said of a path."""
        kind = "tree" if prefers_folder else "stat"
        self._remember(kind, path, Listing(encode_listing([(_ITSELF, info)])), seen_s + 2 * _OWN_PART * self._ttl_s)

    def _listing_above(self, path: str) -> Listing | None:
        """An immutable folder is listed, since that serves all of its files on every host. Others only if they were."""
        folder, name = posixpath.split(path)
        if not (self._source.lists_all and folder) or name in ("", ".", ".."):
            return None
        try:
            return self.listing(folder) if math.isinf(self._ttl_s) else self._local("list", folder)
        except PermissionError, Uncacheable:
            return None

    def _shared(self, kind: str, path: str) -> Listing:
        began_s, lifetime_s = time.monotonic(), _OWN_PART * self._ttl_s
        try:
            if not self._ttl_s or began_s < self._bypasses_pool_until_s:
                listing = Listing(self._fetch(kind, path))
            else:
                # The source has checked the permissions of one user.
                key = digest(kind, 2, self._ttl_s, os.geteuid(), self._source.identify(path))
                listing = Listing(self._store.record(key, lifetime_s, lambda: self._fetch(kind, path)))
        except _Linked as linked:
            listing = self._shared(kind, *linked.args)
        self._remember(kind, path, listing, began_s + lifetime_s)
        return listing

    def _fetch(self, kind: str, path: str) -> bytes:
        """The pool has records only for real paths: a link may lead elsewhere later, or on another host."""
        folder = path if kind == "list" else posixpath.dirname(path)
        if (real := self._source.real_path(folder)) != folder:
            raise _Linked(real if kind == "list" else posixpath.join(real, posixpath.basename(path)))
        if kind == "list":
            return encode_listing(self._source.list(path))
        return encode_listing([(_ITSELF, self._source.stat(path, kind == "tree"))])

    def _local(self, kind: str, path: str) -> Listing | None:
        with self._lock:
            expires_s, listing = self._records.get((kind, path), (0.0, None))
            if expires_s <= time.monotonic():
                return None
            self._records.move_to_end((kind, path))
            return listing

    def _remember(self, kind: str, path: str, listing: Listing, expires_s: float) -> None:
        if not self._ttl_s:
            return
        with self._lock:
            if (old := self._records.pop((kind, path), None)) is not None:
                self._size_bytes -= len(old[1].content) + _RECORD_BYTES
            self._size_bytes += len(listing.content) + _RECORD_BYTES
            while self._records and (
                self._size_bytes > _LOCAL_BYTES_MAX or next(iter(self._records.values()))[0] <= time.monotonic()
            ):
                self._size_bytes -= len(self._records.popitem(last=False)[1][1].content) + _RECORD_BYTES
            self._records[kind, path] = expires_s, listing
