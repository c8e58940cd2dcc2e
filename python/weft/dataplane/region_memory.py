"""A region's memory in this process: an ordinary address range whose pages are fetched from other machines on first
touch.

    memory.buffer[:5] = b"hello"                  # direct access: a lost page ends the process with SIGBUS
    memory.read(0, 5)                             # a call: a lost page raises PageUnavailable
    table = memory.numpy("f4", shape=(1024, 1024))

Native threads serve the faults and never take the GIL, so any Python code may touch the memory. `flush` sends what was
written through an exclusive mapping to the lenders; unflushed writes are lost with the process.
"""

import math
import operator
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Literal, Self, SupportsIndex

from weft._native import ArrayAllocator, Guest, PrivatePages, RegionFile, Window, WindowExport
from weft.dataplane.loaded_arrays import loading_through_ordinary_memory
from weft.dataplane.missing_privilege import explain_bad_addresses
from weft.dataplane.outage import wait_out
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.region_errors import naming_region
from weft.dataplane.saved_array import fetch_before_saving
from weft.dataplane.stats import FaultStats
from weft.model.errors import BadArgument, Closed, ReadOnly, StillExported
from weft.runtime.closing import Closeable

if TYPE_CHECKING:
    from collections.abc import Buffer

    from numpy.typing import DTypeLike, NDArray


GuestContent = Literal["zeros", "at_home", "common"]

os.register_at_fork(before=Window.prepare_fork)


class RegionMemory(Closeable):
    """One mapped window of a region.

    Made by `RegionMemory.map` and usable until `close`, which refuses while a buffer or an array of it exists. In a
    forked child its methods raise an error unless it was inherited.
    """

    def __init__(self, window: Window, *, region: str, mode: str, outage_timeout_s: float = 0.0) -> None:
        self._outage_timeout_s = outage_timeout_s
        self._window: Window | None = window
        self._region = region
        self._mode = mode
        self._size_bytes = window.size_bytes
        self._last_stats: FaultStats | None = None
        self._reported: Callable[[FaultStats], FaultStats] | None = None
        self._process_id = os.getpid()
        self._read_only = mode == "read"
        self._is_discarded_at_end = False
        # The threads that are in `write`. A write to memory that becomes read-only meanwhile would be a SIGSEGV.
        self._writers: list[int] = []
        self._writers_changed = threading.Condition()
        # Arrays made by `numpy`, by their id, because arrays are not hashable.
        self._arrays: weakref.WeakValueDictionary[int, NDArray[Any]] = weakref.WeakValueDictionary()

    @classmethod
    def map(
        cls,
        *,
        region: str,
        size_bytes: int,
        mode: str,
        bands: Sequence[tuple[int, int, Sequence[tuple[int, str, int]]]],
        peers: Sequence[tuple[str, str, int]],
        grant: bytes,
        cluster_id: bytes,
        secret: bytes,
        holder: str,
        incarnation: int,
        congestion: str | None = None,
        fault_timeout_ms: int | None = None,
        outage_timeout_s: float = 0.0,
        near: bool = True,
        greet: bool = False,
        local_bytes: int | None = None,
        replicas: Sequence[tuple[int, str, int]] = (),
        copies: Sequence[tuple[int, str, int]] = (),
        rdma: Mapping[str, RdmaRecord] = MappingProxyType({}),
        touch_order: bytes | None = None,
        inline_faults: bool = False,
    ) -> Self:
        """Map the region described by `bands`. `peers` are its lenders' addresses, and `grant` proves the right to use
        it.

        `bands` are (first_stripe, stripes, [(extent index, node id, incarnation)…]); `peers` are (node id, host, port).
        `replicas` are further lenders of the same extents, and `copies` those that are becoming replicas.
        `near` maps the memory of lenders on this machine where they allow it. `rdma` has the records of the lenders
        whose pages are read by queue pair otherwise. `local_bytes` is how much of the region may be in this machine's
        memory; None: half of what is free. Pages are fetched ahead in `touch_order`, from an earlier mapping.
        With `inline_faults`, a `read` mapping's pages are fetched in the thread that touches them.

        Nothing is fetched yet. With `greet`, every lender is connected and every extent opened first, and their errors
        are raised; without it, the first fault finds them. Raises the native core's errors.
        """
        window = Window.attach_region(
            region=region,
            size_bytes=size_bytes,
            mode=mode,
            bands=bands,
            peers=[(name, host, port, _rdma_fields(rdma.get(name))) for name, host, port in peers],
            grant=grant,
            cluster_id=cluster_id,
            secret=secret,
            name=holder,
            incarnation=incarnation,
            congestion=congestion,
            near=near,
            greet=greet,
            local_bytes=local_bytes,
            replicas=replicas,
            copies=copies,
            touch_order=touch_order,
            inline_faults=inline_faults,
            fault_timeout_ms=fault_timeout_ms,
            outage_timeout_ms=round(outage_timeout_s * 1_000),
        )
        if window.user_mode_only and not inline_faults:
            explain_bad_addresses()
        return cls(window, region=region, mode=mode, outage_timeout_s=outage_timeout_s)

    def wait_out(self, timeout_ms: int | None, attempt: Callable[[], int]) -> int:
        """Repeat a transfer during an outage, if the program has asked for that, and has given it no timeout."""
        return wait_out(self._outage_timeout_s if timeout_ms is None else 0, attempt)

    @property
    def region(self) -> str:
        """The region's name."""
        return self._region

    @property
    def mode(self) -> str:
        """`read`, `exclusive` or `private`."""
        return self._mode

    @property
    def size_bytes(self) -> int:
        """Size of the mapping in bytes."""
        return self._size_bytes

    def __len__(self) -> int:
        return self._size_bytes

    @property
    def writable(self) -> bool:
        """Whether the mapping may be written to."""
        return self._mode != "read"

    @property
    def user_mode_only(self) -> bool:
        """Whether only this program's own code, not the kernel, may touch missing pages.

        Without privileges the kernel reports only faults of user code. A `read(2)` directly into a missing page then
        fails with EFAULT, or returns a short count. `prefetch` the range first, or read into a buffer and copy;
        `weft doctor` says which privilege is missing.
        """
        return self._open_window().user_mode_only

    @property
    def closed(self) -> bool:
        """Whether the window is closed."""
        return self._window is None

    @property
    def here(self) -> bool:
        """Whether this process can use the window, and is not a forked child without it."""
        return os.getpid() == self._process_id

    @property
    def exports(self) -> int:
        """The number of existing buffers and arrays of this memory."""
        return 0 if self._window is None else self._window.exports

    @property
    def buffer(self) -> memoryview:
        """A zero-copy memoryview of the mapping. The memory cannot be closed while the view exists."""
        export = WindowExport(self._open_window())
        return memoryview(export)  # type: ignore[arg-type]  # PyO3's stub lacks `__buffer__`.

    def keep_alive(self, keeper: object) -> None:
        """Make every buffer and array of the memory keep `keeper` alive, because the memory ends with it."""
        self._open_window().set_keeper(keeper)

    def __buffer__(self, flags: int, /) -> memoryview:
        return self._open_window().__buffer__(flags)  # type: ignore[attr-defined, no-any-return]

    def __array__(self, dtype: "DTypeLike | None" = None, copy: bool | None = None) -> "NDArray[Any]":
        """For libraries that recognize arrays by this method."""
        import numpy

        return numpy.array(self.numpy(), dtype=dtype, copy=copy)

    def numpy(
        self,
        dtype: "DTypeLike" = "u1",
        shape: SupportsIndex | Sequence[SupportsIndex] | None = None,
        offset: int = 0,
    ) -> "NDArray[Any]":
        """Return a zero-copy NumPy view that starts at `offset`. Pages are fetched as elements are touched.

        Without a shape the array is flat and has every whole element that fits. The memory cannot be closed while an
        array exists. Raises BadArgument when the array would not fit.
        """
        import numpy

        buffer = self.buffer
        element = numpy.dtype(dtype)
        if not 0 <= offset <= self._size_bytes:
            raise BadArgument(f"offset {offset} is outside the {self._size_bytes} bytes of region {self._region!r}")
        if shape is None:
            shape = (self._size_bytes - offset) // max(1, element.itemsize)
        wanted = _sizes_of(shape)
        count = math.prod(wanted)
        wanted_bytes = count * element.itemsize
        if wanted_bytes > self._size_bytes - offset:
            raise BadArgument(
                f"an array of {wanted} {element} needs {wanted_bytes} bytes, and region {self._region!r} has "
                f"{self._size_bytes - offset} after offset {offset}"
            )
        array = numpy.frombuffer(buffer, dtype=element, count=count, offset=offset).reshape(wanted)
        if self.user_mode_only:
            array = fetch_before_saving(array, self._fetch_addresses)
        self._arrays[id(array)] = array
        return array

    @contextmanager
    def arrays(self, *, is_new: bool = False) -> Iterator[None]:
        """Make NumPy keep the data of arrays made in the block here. `is_new`: the region was never written."""
        import numpy

        # Where NumPy 1 has it, and where NumPy 2 has it.
        core = numpy._core if hasattr(numpy, "_core") else numpy.core  # noqa: SLF001
        interface = core._multiarray_umath._ARRAY_API  # noqa: SLF001
        before = self._open_window().arrays(is_new).install(interface)
        try:
            with loading_through_ordinary_memory() if self.user_mode_only else nullcontext():
                yield
        finally:
            ArrayAllocator.restore(interface, before)

    @naming_region
    def read(self, offset: int, size_bytes: int, *, timeout_ms: int | None = None) -> bytes:
        """Read a range, and fetch missing pages. Raises PageUnavailable instead of a signal."""
        data = bytearray(self._checked_size(offset, size_bytes))
        self.wait_out(timeout_ms, lambda: self._open_window().read(offset, data, timeout_ms))
        return bytes(data)

    @naming_region
    def read_into(self, offset: int, buffer: "Buffer", *, timeout_ms: int | None = None) -> int:
        """Fill a buffer from the range that starts at `offset`; returns the number of bytes."""
        return self.wait_out(timeout_ms, lambda: self._open_window().read(_checked_offset(offset), buffer, timeout_ms))

    @naming_region
    def write(self, offset: int, data: "Buffer", *, timeout_ms: int | None = None) -> int:
        """Write bytes into the mapping; returns the byte count. The next `flush` sends them to the lenders.

        Raises ReadOnly on a read mapping, and PageUnavailable when a page that is partly overwritten cannot be fetched.
        """
        window = self._open_window()
        with self._writing():
            return self.wait_out(timeout_ms, lambda: window.write(_checked_offset(offset), data, timeout_ms))

    @naming_region
    def prefetch(self, offset: int = 0, size_bytes: int | None = None, *, timeout_ms: int | None = None) -> int:
        """Fetch a range now, in large pieces. Raises PageUnavailable.

        Returns the number of bytes that are here: less than asked for when they would take more than half of the memory
        that the mapping may use.
        """
        wanted_bytes = self._size_bytes - offset if size_bytes is None else size_bytes
        return self.wait_out(
            timeout_ms,
            lambda: self._open_window().prefetch(offset, self._checked_size(offset, wanted_bytes), timeout_ms),
        )

    @naming_region
    def flush(self, *, timeout_ms: int | None = None) -> int:
        """Send every dirty page to its lender and return the number of bytes. They then survive this process.

        If a lender does not accept its pages, raises its error, such as Unreachable, StaleGeneration or ExtentLost.
        Those pages stay dirty for the next flush.
        """
        return self._open_window().flush(timeout_ms)

    @naming_region
    def forget(self, offset: int = 0, size_bytes: int | None = None) -> int:
        """Give the memory of a range back to this machine; returns the number of bytes. A touch fetches it again.

        Written pages go to the lenders first. Of an exclusive mapping, `flush` is still what makes them last.
        """
        wanted_bytes = self._size_bytes - offset if size_bytes is None else size_bytes
        return self._open_window().forget(offset, self._checked_size(offset, wanted_bytes))

    def touch_order(self) -> bytes:
        """The order in which pages were first touched so far. A later mapping of the region can fetch ahead in it."""
        return self._open_window().touch_order()

    @property
    def interrupted_flush(self) -> bool:
        """Whether an earlier program was stopped in the middle of a flush.

        Until a later flush has reached the same extents, the region mixes pages of the failed flush with older ones.
        """
        return self._open_window().is_torn()

    def commit_everywhere(self) -> None:
        """Have the next flush reach every extent, which ends `interrupted_flush`."""
        self._open_window().commit_everywhere()

    def dirty_bytes(self) -> int:
        """The number of bytes that were written and not yet sent to the lenders.

        If most pages change, those that arrive later count as written without being watched.
        """
        return self._open_window().dirty_bytes()

    def file(self) -> RegionFile:
        """The region as a file, which passes this memory by. The memory must stay open and have no other use."""
        return self._open_window().file(self._region, round(self._outage_timeout_s * 1_000))

    def serve_guest(
        self,
        *,
        uffd: int,
        memfd: int | None,
        parts: Sequence[tuple[int, int, int]],
        local_bytes: int,
        content: GuestContent,
    ) -> Guest:
        """Serve the memory of a virtual machine from this one, which must stay open and have no other use.

        `parts` are address, bytes and offset of each part. The guest begins with `zeros`, or with what is here:
        `at_home`, or `common` if several copies have mapped the same file privately.
        """
        return Guest(self._open_window(), uffd=uffd, memfd=memfd, parts=parts, local_bytes=local_bytes, content=content)

    def make_read_only(self) -> None:
        """Make later writes fail, because nothing would store them. Calls of `write` that have begun end first.

        Writing to an array from `numpy` raises; writing through another buffer is a SIGSEGV. What was written before
        can still be flushed.
        """
        with self._writers_changed:
            self._read_only = True
            # A garbage collection in the middle of `write` may end the attachment in that same thread.
            this_thread = threading.get_ident()
            self._writers_changed.wait_for(lambda: all(writer == this_thread for writer in self._writers))
        for array in list(self._arrays.values()):
            array.flags.writeable = False
        self._open_window().make_read_only()

    def inherit(self) -> None:
        """Make a read mapping usable in a forked child, with its own connections. Any other mapping is refused
        there.
        """
        assert self._window is not None, "an open mapping is inherited"
        self._writers, self._writers_changed = [], threading.Condition()
        if self._mode == "read":
            self._window.inherit(self._region)
            self._process_id = os.getpid()
        else:
            self._window.inherit(
                self._region, f"the {self._mode} attachment of process {self._process_id} is not inherited across fork"
            )

    @property
    def last_stats(self) -> FaultStats | None:
        """The statistics from the moment the window was unmapped; None before."""
        return self._last_stats

    def stats(self) -> FaultStats:
        """Fault statistics."""
        stats = FaultStats.from_native(self._open_window().stats())
        return stats if self._reported is None else self._reported(stats)

    def report_instead(self, convert: Callable[[FaultStats], FaultStats]) -> None:
        """Make `stats` return what `convert` makes of the statistics: those of the program that uses the `file`."""
        self._reported = convert

    def reads(self) -> list[tuple[int, int, int]]:
        """For each extent, by index: the reads its lenders answered, the timed ones, and the sum of their microseconds.

        Reads of memory on this machine do not count.
        """
        return self._open_window().heat()

    def renew_grant(self, grant: bytes) -> None:
        """Pass a new grant to the fault threads."""
        self._open_window().renew_grant(grant)

    def set_peer(self, node_id: str, host: str, port: int, rdma: RdmaRecord | None = None) -> None:
        """Set a lender's new address and RDMA record; the next request connects there."""
        self._open_window().set_peer(node_id, host, port, _rdma_fields(rdma))

    def set_layout(
        self,
        bands: Sequence[tuple[int, int, Sequence[tuple[int, str, int]]]],
        replicas: Sequence[tuple[int, str, int]],
        copies: Sequence[tuple[int, str, int]],
        lenders: Sequence[tuple[str, str, int, RdmaRecord | None]],
    ) -> None:
        """Use another layout of the region from now on; see `map`."""
        peers = [(name, host, port, _rdma_fields(record)) for name, host, port, record in lenders]
        self._open_window().set_layout(bands, replicas, copies, peers)

    @naming_region
    def set_local(self, local_bytes: int | None) -> None:
        """Change how much of the region may be in this machine's memory; None for half of what is free."""
        self._open_window().set_local(local_bytes)

    @property
    def is_settled(self) -> bool:
        """Whether nothing uses an earlier layout any more."""
        return self._open_window().is_settled()

    def private_pages(self) -> PrivatePages | None:
        """The changed pages of a private mapping, if they may have to be evicted."""
        return self._open_window().private_pages()

    def store_pages_of(self, pages: PrivatePages) -> None:
        """Keep changed pages of another mapping from now on. Nothing else may use this one, and it must stay open."""
        self._open_window().store_pages_of(pages)

    def discard_at_end(self) -> None:
        """Do not store what is here when the program ends: nothing will read it."""
        self._is_discarded_at_end = True

    @property
    def is_discarded_at_end(self) -> bool:
        """Whether its content is of no use once the program has ended."""
        return self._is_discarded_at_end

    def take_refusing(self) -> list[str]:
        """The lenders that did not take pages since the last call."""
        return self._open_window().take_refusing()

    def take_failing(self) -> bool:
        """Whether all known lenders of a page have failed since the last call. A newer layout may name others."""
        return self._open_window().take_failing()

    def is_near(self, lender: str, incarnation: int) -> bool:
        """Whether the lender's memory, of that incarnation, is mapped on this machine."""
        return self._open_window().is_near(lender, incarnation)

    def close(self) -> None:
        """Unmap the window. Unflushed writes are lost.

        Raises StillExported, a BufferError, while a buffer or an array of it exists; the window then stays as it was.
        """
        if self._window is None:
            return
        window = self._open_window()
        if window.exports:
            raise StillExported(
                f"region {self._region!r} still has {window.exports} live buffers or arrays; delete them, then close"
            )
        self._last_stats = FaultStats.from_native(window.stats())
        window.close()
        self._window = None

    def __enter__(self) -> Self:
        self._open_window()
        return self

    def __repr__(self) -> str:
        state = "closed" if self._window is None else f"{self._size_bytes} bytes"
        return f"<RegionMemory of {self._region!r}, {self._mode}, {state}>"

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Keep the memory writable during a call of `write`. Raises ReadOnly."""
        writer = threading.get_ident()
        with self._writers_changed:
            if self._read_only:
                raise ReadOnly(f"region {self._region!r} is read-only or no longer attached")
            self._writers.append(writer)
        try:
            yield
        finally:
            with self._writers_changed:
                self._writers.remove(writer)
                self._writers_changed.notify_all()

    def _fetch_addresses(self, start: int, end: int) -> None:
        """Fetch the part of this memory that lies between two addresses. Once it is closed, none does."""
        if self._window is None:
            return
        base = self._window.base
        first, last = max(start - base, 0), min(end - base, self._size_bytes)
        if first < last:
            self.prefetch(first, last - first)

    def _open_window(self) -> Window:
        if os.getpid() != self._process_id:
            raise Closed(
                f"the mapping of region {self._region!r} belongs to process {self._process_id} and is not inherited "
                "across fork; attach the region again in this process"
            )
        if self._window is None:
            raise Closed(f"the mapping of region {self._region!r} is closed")
        return self._window

    def _checked_size(self, offset: int, size_bytes: int) -> int:
        """The size, if the range is valid. Called before a bytearray of that size is created."""
        if offset < 0 or size_bytes < 0 or offset + size_bytes > self._size_bytes:
            raise BadArgument(
                f"bytes {offset} to {offset + size_bytes} are outside the {self._size_bytes} bytes "
                f"of region {self._region!r}"
            )
        return size_bytes


def _sizes_of(shape: SupportsIndex | Sequence[SupportsIndex]) -> tuple[int, ...]:
    """A shape's dimensions as plain integers; numpy's own integers are accepted too."""
    sizes = tuple(map(operator.index, shape if isinstance(shape, Iterable) else (shape,)))
    if min(sizes, default=0) < 0:
        raise BadArgument(
            f"shape {sizes} has a negative dimension, and -1 for 'the rest' is not supported; give every dimension, or "
            "omit the shape and reshape the array"
        )
    return sizes


def _checked_offset(offset: int) -> int:
    if offset < 0:
        raise BadArgument(f"offset {offset} is negative")
    return offset


def _rdma_fields(record: RdmaRecord | None) -> tuple[int, int, str, int] | None:
    return None if record is None else (record.queue_pair, record.lid, record.gid, record.packet_sequence)
