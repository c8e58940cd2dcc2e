"""An attachment: the right of this process to use a region, and the region's memory mapped into it.

Leaving the `with` block of an exclusive attachment flushes its writes, unmaps the memory and releases the lease. After
an exception, unflushed writes are discarded. `undetached_attachments` handles those that were never
detached, and `forked_children` those of child processes.
"""

import logging
import os
import warnings
import weakref
from collections.abc import Sequence
from contextlib import AbstractContextManager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, SupportsIndex

from weft.client.regions import notebook_cells, worker_exit
from weft.client.regions.holder_lock import HolderLock
from weft.client.regions.lease_renewal import Lease, flush_and_refuse_writes, flush_with_failover, start_renewal
from weft.client.regions.region_transports import Lender
from weft.client.regions.undetached_attachments import (
    RELEASE_TIMEOUT_S,
    finish,
    release_lease,
)
from weft.dataplane import RegionMemory
from weft.dataplane.stats import FaultStats
from weft.model.durations import timeout_in_ms
from weft.model.errors import BadArgument, WeftError
from weft.model.sizes import parse_size
from weft.runtime import forked_children

if TYPE_CHECKING:
    from collections.abc import Buffer

    from numpy.typing import DTypeLike, NDArray

_log = logging.getLogger(__name__)

kept_by_arrays: weakref.WeakValueDictionary[str, "Attachment"] = weakref.WeakValueDictionary()
"""Attachments by id whose `with` block has ended, and that arrays of `Attachment.arrays` still use."""


class Attachment:
    """A mapping of a region under a lease, returned by `Region.attach`. Close it with `detach` or a `with` block.

    `buffer` and `numpy` access the memory directly: an unavailable page prints the reason and kills the process with
    SIGBUS. `read`, `write` and `prefetch` raise PageUnavailable instead. Timeouts are in seconds.
    """

    def __init__(
        self,
        memory: RegionMemory,
        lease: Lease,
        *,
        attachment_id: str,
        generation: int,
        peers: list[Lender],
        is_torn: bool = False,
    ) -> None:
        self._is_torn = is_torn
        self._memory = memory
        self._attachment_id = attachment_id
        self._generation = generation
        self._has_arrays = False
        self._lease = lease
        self._renewal = start_renewal(memory, lease, peers)
        self._lock = HolderLock(attachment_id, is_inherited=memory.mode == "read")
        self._finish_at_end()
        memory.keep_alive(self)
        forked_children.remember(self)

    @property
    def has_arrays(self) -> bool:
        """Whether any array allocated under `arrays()` still exists, or in a forked child any array at all."""
        return (self._has_arrays or not self._lock.is_creator) and not self.detached and self._memory.exports > 0

    @property
    def attachment_id(self) -> str:
        """The ID assigned by the coordinator."""
        return self._attachment_id

    @property
    def generation(self) -> int:
        """The fencing token. Lenders reject it once a newer attachment has replaced it."""
        return self._generation

    @property
    def region(self) -> str:
        """The region's name."""
        return self._memory.region

    @property
    def mode(self) -> str:
        """`read`, `exclusive` or `private`."""
        return self._memory.mode

    @property
    def size_bytes(self) -> int:
        """Size of the mapping in bytes."""
        return self._memory.size_bytes

    def __len__(self) -> int:
        return self._memory.size_bytes

    @property
    def memory(self) -> RegionMemory:
        """The underlying memory mapping, valid for the lifetime of this attachment."""
        return self._memory

    @property
    def buffer(self) -> memoryview:
        """A zero-copy memoryview of the mapping. The attachment cannot be detached while the view exists."""
        return self._memory.buffer

    def __buffer__(self, flags: int, /) -> memoryview:
        return self._memory.__buffer__(flags)

    def __array__(self, dtype: "DTypeLike | None" = None, copy: bool | None = None) -> "NDArray[Any]":
        """For libraries that recognize arrays by this method."""
        return self._memory.__array__(dtype, copy)

    def numpy(
        self,
        dtype: "DTypeLike" = "u1",
        shape: SupportsIndex | Sequence[SupportsIndex] | None = None,
        offset: int = 0,
    ) -> "NDArray[Any]":
        """Return a zero-copy NumPy view. Pages are fetched as elements are touched. Delete it before detaching.

        Args:
            dtype: The type of the elements.
            shape: Default: one axis, to the end of the mapping.
            offset: Where the view starts, in bytes.

        Raises:
            BadArgument: The array does not fit into the mapping, or a dimension is negative.
            Closed: The attachment was detached.

        >>> with cluster.region("scratch", size="2MiB").attach("exclusive") as memory:
        ...     memory.numpy("f8").shape
        (262144,)
        """
        return self._memory.numpy(dtype, shape, offset)

    def arrays(self) -> AbstractContextManager[None]:
        """Allocate new NumPy arrays in this region, including those created by unmodified libraries.

        This applies to arrays of at least 128 KiB that this thread creates inside the `with` block. Other threads, and
        libraries with their own allocator such as pyarrow, are unaffected. An array stays in the region after the
        block, and keeps the attachment open until it is deleted, even after the attachment's own `with` block;
        attaching again in this process returns the same attachment. The region's content is meaningless to later
        programs.

        Without access to /dev/userfaultfd, `numpy.load` and `numpy.fromfile` read through a temporary copy, and other
        system calls, such as that of `numpy.save`, raise OSError on remote pages or return a short count.

        Raises:
            BadArgument: The attachment is not `exclusive`, or has other buffers.
            MemoryError: The region is full. The allocation inside the block raises this.

        >>> with cluster.region("scratch", size="16MiB").attach("exclusive") as memory, memory.arrays():
        ...     float(np.ones(1_000_000).sum())
        1000000.0
        """
        if self.mode != "exclusive":
            raise BadArgument(f"arrays need an attachment in mode 'exclusive', not {self.mode!r}")
        self._has_arrays = True
        # The first writer of a region finds zeros in it.
        return self._memory.arrays(is_new=self._generation == 1)

    def read(self, offset: int, size_bytes: int, *, timeout: float | None = None) -> bytes:
        """Return a copy of a byte range. Unlike direct access, this raises an exception instead of SIGBUS.

        Args:
            offset: Where the range starts, in bytes.
            size_bytes: Its length.
            timeout: How many seconds to wait for the lenders.

        Raises:
            BadArgument: The range is outside the region.
            PageUnavailable: A page is lost, or its lender cannot be reached.
            Closed: The attachment was detached.

        >>> with cluster.region("scratch", size="2MiB").attach("exclusive") as memory:
        ...     list(memory.read(4096, 2))
        [0, 0]
        """
        return self._memory.read(offset, size_bytes, timeout_ms=timeout_in_ms(timeout))

    def read_into(self, offset: int, buffer: "Buffer", *, timeout: float | None = None) -> int:
        """Read a range into a buffer; returns the number of bytes."""
        return self._memory.read_into(offset, buffer, timeout_ms=timeout_in_ms(timeout))

    def write(self, offset: int, data: "Buffer", *, timeout: float | None = None) -> int:
        """Write bytes into the mapping; returns the byte count. The next `flush` sends them to the lenders.

        Args:
            offset: Where to write, in bytes.
            data: A contiguous buffer.
            timeout: How many seconds to wait for the lenders.

        Raises:
            ReadOnly: The attachment's mode is `read`.
            OutOfRange: The data would end outside the region.
            BadArgument: The offset is negative, or `data` is not a buffer.
            PageUnavailable: A page that is partly overwritten cannot be fetched.
            Closed: The attachment was detached.

        >>> with cluster.region("scratch", size="2MiB").attach("exclusive") as memory:
        ...     memory.write(100, b"abc"), memory.read(100, 3)
        (3, b'abc')
        """
        return self._memory.write(offset, data, timeout_ms=timeout_in_ms(timeout))

    def prefetch(
        self,
        offset: int = 0,
        size_bytes: int | None = None,
        *,
        timeout: float | None = None,
    ) -> int:
        """Load a range into local memory, and return how many of its bytes are resident.

        Args:
            offset: Where the range starts, in bytes.
            size_bytes: Default: to the end of the mapping. At most half of the resident memory limit is loaded.
            timeout: The limit in seconds.

        Raises:
            PageUnavailable: A page is lost or cannot be reached.

        >>> with cluster.region("scratch", size="2MiB").attach("exclusive") as memory:
        ...     memory.prefetch(0, 8192)
        8192
        """
        return self._memory.prefetch(offset, size_bytes, timeout_ms=timeout_in_ms(timeout))

    def flush(self, *, timeout: float | None = None) -> int:
        """Write dirty pages back to their lenders, and return the byte count. The data then outlives this process.

        Args:
            timeout: The limit in seconds. By default, a flush continues as long as it makes progress.

        Raises:
            PageUnavailable: A lender did not take its pages. They stay dirty.

        >>> with cluster.region("scratch", size="2MiB").attach("exclusive") as memory:
        ...     memory.write(0, b"abc"), memory.flush()
        (3, 4096)
        """
        if self._is_torn:
            self._memory.commit_everywhere()
            self._is_torn = False
        return flush_with_failover(self._memory, self._lease, timeout_in_ms(timeout))

    def forget(self, offset: int = 0, size_bytes: int | None = None) -> int:
        """Evict a range from local memory; returns the number of bytes evicted. No writes are lost.

        Args:
            offset: Where the range starts, in bytes.
            size_bytes: Its length. Default: to the end of the region.

        Raises:
            BadArgument: The range is outside the region.
            Closed: The attachment was detached.

        >>> with cluster.region("scratch", size="2MiB").attach("exclusive") as memory:
        ...     written, evicted = memory.write(0, b"abc"), memory.forget()
        ...     memory.read(0, 3)
        b'abc'
        """
        return self._memory.forget(offset, size_bytes)

    def set_local(self, local: int | str | None) -> None:
        """Change the resident memory limit (the `local` argument of `Region.attach`).

        Args:
            local: Bytes, or a size such as "2GiB". None is half of the free memory.

        Raises:
            BadArgument: It is not a size, or is below 8 MiB.
            Closed: The attachment was detached.

        >>> with cluster.region("scratch", size="16MiB").attach("exclusive") as memory:
        ...     memory.set_local("8MiB")
        ...     memory.stats().budget_bytes
        8388608
        """
        self._memory.set_local(None if local is None else parse_size(local))

    def touch_order(self) -> bytes:
        """The order in which the program first accessed the region's pages, for `Region.attach(touch_order=…)`.

        Raises:
            Closed: The attachment was detached.

        >>> region = cluster.region("scratch", size="2MiB").seal()
        >>> with region.attach("read") as memory:
        ...     first, order = memory.buffer[8192], memory.touch_order()
        >>> with region.attach("read", touch_order=order) as memory:
        ...     memory.buffer[8192]
        0
        """
        return self._memory.touch_order()

    @property
    def interrupted_flush(self) -> bool:
        """Whether an earlier writer died during a flush, and none has flushed since. That needs `salvage=True`."""
        return self._memory.interrupted_flush

    def stats(self) -> FaultStats:
        """Fault statistics, and the region's local, compressed and remote size.

        Raises:
            Closed: The attachment was detached.

        >>> with cluster.region("scratch", size="2MiB").attach("exclusive") as memory:
        ...     memory.stats().evicted_pages
        0
        """
        return self._memory.stats()

    @property
    def detached(self) -> bool:
        """Whether the attachment has been detached."""
        return not self._finish.alive

    def detach(self, *, flush: bool = True) -> None:
        """Flush an exclusive attachment, unmap the memory and release the lease. Detaching twice is harmless.

        If a lender does not accept its pages, this raises the error of `flush`, and the attachment stays open. An error
        of the coordinator comes last, when the bytes are safe and the memory is unmapped; the lease then expires by
        itself, or is broken when another local program attaches the region. Forked children keep a `read` attachment
        until they detach it or exit.

        Args:
            flush: False discards unflushed writes.

        Raises:
            StillExported: Arrays or buffers of the memory still exist. The attachment stays open.

        >>> memory = cluster.region("scratch", size="2MiB").attach("exclusive")
        >>> memory.detach()
        >>> memory.detached
        True
        """
        # A forked child's arrays are often those of its parent, which it cannot delete. The mapping ends with them.
        if self.detached or (self.has_arrays and not self._lock.is_creator):
            return
        if flush and self.mode == "exclusive":
            if self._memory.exports:
                # `close` refuses, and the memory stays writable.
                flush_with_failover(self._memory, self._lease)
            else:
                flush_and_refuse_writes(self._memory, self._lease)
        self._memory.close()
        self._release(None)

    def finish(self) -> None:
        """Flush and release the lease, as at program exit, even if arrays still exist.

        Existing arrays of an `exclusive` attachment become read-only. Those of a `private` one stay writable, because
        its writes are never sent.
        """
        self._finish()

    def __reduce__(self) -> tuple[object, ...]:
        raise TypeError(
            f"the attachment of region {self.region!r} works only in this process; pass the region, and attach it there"
        )

    def __enter__(self) -> Self:
        notebook_cells.forget(self._attachment_id)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.detached or not self._memory.here:
            return
        if self.has_arrays:
            # The code that made them knows of no block. The attachment ends with the last of them.
            kept_by_arrays[self._attachment_id] = self
            return
        if self.mode == "exclusive":
            if _keeps_writes(kind, error):
                self._flush_on_exit()
            elif kind is not None:
                _warn_of_discarded_writes(self._memory, kind)
        if self._memory.exports:
            # Unmapping memory that an array uses would crash the program. The mapping ends with the last array.
            self._memory.make_read_only()
            warnings.warn(
                f"{self._memory.exports} arrays or buffers outlive the attachment of region {self.region!r}: they are "
                "now read-only, so writing to them may crash the program, as may accessing a page that is not in this "
                "machine's memory; copy what you need and delete them before the block ends",
                RuntimeWarning,
                stacklevel=2,
            )
        else:
            self._memory.close()
        try:
            self._release(RELEASE_TIMEOUT_S if kind is not None else None)
        except WeftError as silent:
            _log.warning(
                "region %r is flushed and unmapped, but its lease could not be released and will expire: %s",
                self.region,
                silent,
            )

    def _flush_on_exit(self) -> None:
        try:
            flush_and_refuse_writes(self._memory, self._lease)
        except WeftError as unflushed:
            unflushed.add_note(
                f"region {self.region!r} is still attached and its dirty pages are still local: flush again, or "
                "discard them with detach(flush=False)"
            )
            raise

    def inherit(self) -> None:
        """Make the mapping usable in a forked child, if the region is sealed and attached for reading."""
        if self.detached or self._memory.closed:
            return
        self._memory.inherit()
        self._finish.detach()
        if self.mode == "read":
            self._renewal = start_renewal(self._memory, self._lease, [])
            self._finish_at_end()

    def __repr__(self) -> str:
        state = "detached" if self.detached else f"generation {self._generation}"
        return f"<Attachment of {self.region!r}, {self.mode}, {state}>"

    def _finish_at_end(self) -> None:
        self._finish = weakref.finalize(self, finish, self._memory, self._lease, self._renewal, self._lock, os.getpid())
        worker_exit.remember(self, self._finish)

    def _release(self, timeout_s: float | None) -> None:
        if self._finish.detach() is None:
            return
        self._renewal.stop()
        release_lease(self._lease, self._lock, timeout_s)


def _keeps_writes(kind: type[BaseException] | None, error: BaseException | None) -> bool:
    """Whether a block that ended this way keeps its writes: normally, by `sys.exit()`, or in an abandoned generator."""
    if kind is None or issubclass(kind, GeneratorExit):
        return True
    return isinstance(error, SystemExit) and error.code in (None, 0)


def _warn_of_discarded_writes(memory: RegionMemory, kind: type[BaseException]) -> None:
    """Warn how many unflushed bytes are discarded because the block ended by an exception."""
    dirty_bytes = memory.dirty_bytes()
    if dirty_bytes:
        _log.warning(
            "region %r: %d unflushed bytes are discarded, because the block exited with %s; "
            "call flush() earlier to keep them",
            memory.region,
            dirty_bytes,
            kind.__name__,
        )
