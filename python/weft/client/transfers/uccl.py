"""The transfer engine with uccl's interface: integers as handles, addresses for memory, tuples that begin with ok.

    from weft import uccl as p2p        # in place of: from uccl import p2p

A program for uccl only needs this import changed. This module adds what uccl's interface lacks: a failed transfer is
always polled as `(False, True)` and `failure(id)` gives the reason; every wait has a timeout; an item names the exact
range it was made for, and its owner refuses anything else.

Three features of uccl have no equivalent here, and their calls report that. There are no ranks: `conn_id_of_rank` is
always -1. A connection consists of several lanes that the engine opens and closes as needed, so `get_sock_fd` is -1.
Peers are not found by GPU number, so `connect_local` and `accept_local` fail.

Calls whose names end in `_ipc` need no registration on the caller's side. The engine itself decides whether bytes use
the network.
"""

import ctypes
import enum
import itertools
import threading
import time
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from weft.client.connection import endpoint as own
from weft.client.transfers.uccl_descriptors import XferDesc, address_and_size, deserialize, serialize
from weft.client.transfers.uccl_item import ITEM_BYTES, advert_of, is_part, pack_item
from weft.client.transfers.uccl_item import update_item as update_item
from weft.client.transfers.uccl_vectors import ManyTransfers, all_or_none, last_arguments, same_length
from weft.dataplane.endpoint import Advert, Peer, Registration
from weft.dataplane.endpoint_metadata import Metadata
from weft.dataplane.gpu_memory import has_gpu
from weft.dataplane.own_address import outward_address
from weft.dataplane.transfer import Transfer
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import BadArgument, Closed, WeftError
from weft.runtime.closing import Closeable

_TTL_S: Final = 30 * 365 * 24 * 3_600
"""An item is valid as long as its registration; this lifetime is practically unlimited."""
_STOP_CHECK_MS: Final = 200
"""How often `accept` checks whether it was stopped."""
_ENDED_MAX: Final = 65_536
"""How many ended transfers are remembered for repeated polls. Beyond this the oldest are forgotten."""

NOBODY: Final = -1
"""Returned when there is no such connection or socket."""


class FloatType(enum.IntEnum):
    """The number format of a buffer. It does not change how bytes are moved."""

    kUndefined = 0  # noqa: N815 - the other's names.
    kFloat16 = 1  # noqa: N815
    kBFloat16 = 2  # noqa: N815
    kFloat32 = 3  # noqa: N815
    kFloat8E4M3FN = 4  # noqa: N815
    kFloat8E5M2 = 5  # noqa: N815


def get_oob_ip() -> str:
    """The address of this machine for outgoing connections. Pass it as `host` when other machines are to connect."""
    return outward_address() or "127.0.0.1"


def parse_metadata(metadata: bytes) -> tuple[str, int, str]:
    """Address, port and device. Raises `BadArgument` for invalid metadata."""
    found = Metadata.decode(metadata)
    return found.host, found.port, found.device


class _Memory(NamedTuple):
    """Registered memory: its first address, and the tensor if it was registered as one."""

    registration: Registration
    base: int
    thing: object = None

    def has(self, ptr: int, size: int) -> bool:
        """Whether a range lies inside it."""
        return self.base <= ptr and ptr + size <= self.base + self.registration.size_bytes


def _vector_call(verb: str, *, waits: bool, said: str) -> Any:
    """Make a method that moves vectors of items with the method `verb` of `Peer`, waiting or in the background."""

    def call(
        self: "Endpoint",
        conn_id: int,
        mr_id_v: Sequence[int],
        ptr_v: Sequence[int],
        size_v: Sequence[int],
        meta_blob_v: Sequence[bytes],
        num_iovs: int | None = None,
    ) -> bool | tuple[bool, int]:
        same_length(num_iovs, mr_id_v, ptr_v, size_v, meta_blob_v)

        def move(peer: Peer) -> Any:
            return getattr(peer, verb)(self._vector(peer, mr_id_v, ptr_v, size_v, meta_blob_v))

        return self._now(conn_id, move) if waits else self._begin(conn_id, move)

    call.__doc__ = said
    return call


def _vector_call_ipc(verb: str, *, waits: bool, said: str) -> Any:
    """Like `_vector_call`, for memory without a registration on this side."""

    def call(
        self: "Endpoint", conn_id: int, ptr_v: Sequence[int], size_v: Sequence[int], info_v: Sequence[bytes]
    ) -> bool | tuple[bool, int]:
        same_length(None, ptr_v, size_v, info_v)

        def move(peer: Peer) -> Any:
            return getattr(peer, verb)(self._vector(peer, [None] * len(ptr_v), ptr_v, size_v, info_v))

        return self._now(conn_id, move) if waits else self._begin(conn_id, move)

    call.__doc__ = said
    return call


def _row_call(verb: str, *, waits: bool, said: str) -> Any:
    """Make a method that sends or receives several buffers, in order, as one transfer."""

    def call(
        self: "Endpoint",
        conn_id: int,
        mr_id_v: Sequence[int],
        data_ptr_v: Sequence[int],
        size_v: Sequence[int],
        num_iovs: int | None = None,
        tag: int = 0,
    ) -> bool | tuple[bool, int]:
        same_length(num_iovs, mr_id_v, data_ptr_v, size_v)

        def begin(peer: Peer) -> ManyTransfers:
            row = [self._memory_at(*one) for one in zip(mr_id_v, data_ptr_v, size_v, strict=True)]
            return ManyTransfers(getattr(peer, verb), row, tag)

        return self._now(conn_id, lambda peer: begin(peer).wait()) if waits else self._begin(conn_id, begin)

    call.__doc__ = said
    return call


class Endpoint(Closeable):
    """An endpoint whose methods return tuples, and never raise for problems with a peer."""

    parse_metadata = staticmethod(parse_metadata)

    def __init__(self, local_gpu_idx: int | None = None, num_cpus: int = 0, **how: Any) -> None:
        """`local_gpu_idx` is the GPU that the metadata names, if this machine has it; memory of any GPU can be used.

        `num_cpus` has no effect, because no thread polls.
        """
        del num_cpus
        # Only on request, because a process that has used the driver cannot fork others that use it.
        if local_gpu_idx is not None and has_gpu(local_gpu_idx):
            how.setdefault("gpu", local_gpu_idx)
        self._endpoint = own.Endpoint(**how)
        self._lock = threading.Lock()
        self._numbers = itertools.count(1)
        self._peers: dict[int, Peer] = {}
        self._by_metadata: dict[bytes, int] = {}
        self._memory: dict[int, _Memory] = {}
        self._items: dict[tuple[int, int, int], bytes] = {}
        self._transfers: dict[int, Transfer | ManyTransfers] = {}
        self._accepting = True

    # Connections.

    def get_metadata(self) -> bytes:
        """The address data that another process needs to connect here."""
        return self._endpoint.metadata

    get_unified_metadata = get_metadata

    def connect(
        self, remote_ip_addr: str, remote_gpu_bdf: int | str = "", remote_port: int = 0, *, remote_gpu_idx: int = 0
    ) -> tuple[bool, int]:
        """Connect to the endpoint at an address. The GPU arguments have no effect."""
        del remote_gpu_bdf, remote_gpu_idx
        try:
            peer = self._endpoint.connect((remote_ip_addr, remote_port))
        except WeftError:
            return False, 0
        return True, self._keep(peer)

    def accept(self, timeout_ms: int | None = None) -> tuple[bool, str, str, int]:
        """The next endpoint that connects here: ok, its address, its device, the connection.

        Waits until one connects, `stop_accept` is called, or the endpoint is closed, and at most `timeout_ms` if given.
        """
        until_s = None if timeout_ms is None else time.monotonic() + timeout_ms / 1_000
        while self._accepting:
            left_ms = _STOP_CHECK_MS if until_s is None else round((until_s - time.monotonic()) * 1_000)
            try:
                peer = self._endpoint.accept(timeout=max(0, min(left_ms, _STOP_CHECK_MS)) / 1000)
            except Closed:
                break
            except WeftError:
                # That peer is already gone; the next one may work.
                peer = None
            if peer is not None:
                return True, peer.address[0], "", self._keep(peer)
            if until_s is not None and time.monotonic() >= until_s:
                break
        return False, "", "", 0

    def start_passive_accept(self) -> bool:
        """Do nothing: peers can always connect, read and write without `accept`."""
        return True

    def stop_accept(self) -> bool:
        """Stop accepting connections. A waiting `accept` returns soon."""
        self._accepting = False
        return True

    def connect_local(self, remote_gpu_bdf: int | str = "", *, remote_gpu_idx: int = 0) -> tuple[bool, int]:
        """Always fails: peers are not found by their GPU. `add_remote_endpoint` reaches this machine's processes."""
        del remote_gpu_bdf, remote_gpu_idx
        return False, 0

    def accept_local(self) -> tuple[bool, str, int]:
        """Always fails: processes of this machine arrive at `accept` like all others."""
        return False, "", 0

    def conn_id_of_rank(self, rank: int) -> int:
        """Always `NOBODY`: there are no ranks. Keep the id from `connect`, `accept` or `add_remote_endpoint`."""
        del rank
        return NOBODY

    def get_sock_fd(self, conn_id: int) -> int:
        """Always `NOBODY`: a connection has several sockets, which the engine manages. Use `poll_async` instead."""
        del conn_id
        return NOBODY

    def add_remote_endpoint(self, metadata_bytes: bytes) -> tuple[bool, int]:
        """Connect by metadata. The same metadata gives the same connection."""
        metadata = bytes(metadata_bytes)
        with self._lock:
            known = self._by_metadata.get(metadata)
            if known is not None:
                return True, known
        try:
            peer = self._endpoint.connect(metadata)
        except WeftError, ValueError:
            return False, 0
        number = self._keep(peer)
        with self._lock:
            self._by_metadata[metadata] = number
        return True, number

    def remove_remote_endpoint(self, conn_id: int) -> bool:
        """Close a connection; its running transfers fail. Returns False when there is no such connection."""
        with self._lock:
            peer = self._peers.pop(conn_id, None)
            self._by_metadata = {key: number for key, number in self._by_metadata.items() if number != conn_id}
        if peer is None:
            return False
        peer.close()
        return True

    # Registered memory.

    def reg(
        self,
        ptr: int,
        size: int,
        floatType: FloatType | int = FloatType.kUndefined,  # noqa: N803 - its name there.
    ) -> tuple[bool, int]:
        """Register memory by address. Registration numbers are never reused."""
        del floatType
        try:
            registration = self._endpoint.register_address(ptr, size)
        except WeftError, OverflowError, TypeError:
            return False, 0
        with self._lock:
            self._memory[registration.number] = _Memory(registration, ptr)
        return True, registration.number

    def regv(self, ptrs: Sequence[int], sizes: Sequence[int]) -> tuple[bool, list[int]]:
        """Register all ranges or none."""
        if len(ptrs) != len(sizes):
            raise BadArgument(f"{len(ptrs)} addresses and {len(sizes)} sizes; pass one size for each address")
        made: list[int] = []
        for ptr, size in zip(ptrs, sizes, strict=True):
            ok, number = self.reg(ptr, size)
            if not ok:
                for earlier in made:
                    self.dereg(earlier)
                return False, []
            made.append(number)
        return True, made

    def dereg(self, mr_id: int) -> bool:
        """Revoke the items and release the memory. Returns False if it is not registered, or a peer still uses it."""
        with self._lock:
            found = self._memory.get(mr_id)
        if found is None:
            return False
        try:
            found.registration.release()
        except WeftError:
            return False
        with self._lock:
            self._memory.pop(mr_id, None)
            self._items = {key: item for key, item in self._items.items() if key[0] != mr_id}
        return True

    def advertise(self, *arguments: int, conn_id: int | None = None, **named: int) -> tuple[bool, bytes]:
        """An item for `size` bytes at `ptr`: (mr_id, ptr, size), or with conn_id first, as in older versions.

        The same range gives the same item until it is deregistered.
        """
        del conn_id
        mr_id, ptr, size = last_arguments("advertise", arguments, named, ("mr_id", "ptr", "size"))
        with self._lock:
            found, known = self._memory.get(mr_id), self._items.get((mr_id, ptr, size))
        if known is not None:
            return True, known
        if found is None or size <= 0:
            return False, b""
        try:
            item = pack_item(found.registration.advertise(ptr - found.base, size, ttl=_TTL_S), ptr, size)
        except WeftError, OverflowError:
            return False, b""
        with self._lock:
            self._items[mr_id, ptr, size] = item
        return True, item

    def advertisev(self, *arguments: Any, conn_id: int | None = None, **named: Any) -> tuple[bool, list[bytes]]:
        """Items for all ranges or none: (mr_id_v, ptr_v, size_v, num_iovs), after conn_id in older versions."""
        del conn_id
        rest = arguments[1:] if arguments and isinstance(arguments[0], int) else arguments
        count: int | None = rest[3] if len(rest) == 4 else named.pop("num_iovs", None)
        vectors = last_arguments("advertisev", rest[:3], named, ("mr_id_v", "ptr_v", "size_v"))
        same_length(count, *vectors)
        return all_or_none([self.advertise(*one) for one in zip(*vectors, strict=True)])

    def advertise_ipc(self, conn_id: int, ptr: int, size: int) -> tuple[bool, bytes]:
        """An item for memory inside any registration. Fails for memory that is not registered."""
        del conn_id
        with self._lock:
            around = [
                (known.registration.size_bytes, mr_id) for mr_id, known in self._memory.items() if known.has(ptr, size)
            ]
        return self.advertise(min(around)[1], ptr, size) if around else (False, b"")

    def advertisev_ipc(self, conn_id: int, ptr_v: Sequence[int], size_v: Sequence[int]) -> tuple[bool, list[bytes]]:
        """Like `advertise_ipc` for several ranges: items for all or for none."""
        same_length(None, ptr_v, size_v)
        return all_or_none([self.advertise_ipc(conn_id, *one) for one in zip(ptr_v, size_v, strict=True)])

    # Tensors, by descriptors.

    def register_memory(self, tensor_list: Sequence[Any]) -> list[XferDesc]:
        """Register tensors, arrays or buffers, all or none. Raises `BadArgument` and registration errors."""
        made: list[XferDesc] = []
        try:
            for tensor in tensor_list:
                ptr, size = address_and_size(tensor)
                registration = self._endpoint.register(tensor)
                with self._lock:
                    self._memory[registration.number] = _Memory(registration, ptr, tensor)
                made.append(XferDesc(addr=ptr, size=size, mr_id=registration.number))
                made[-1].advert = registration.advertise(ttl=_TTL_S).encode()
        except WeftError:
            self.deregister_memory(made)
            raise
        return made

    def deregister_memory(self, desc_list: Sequence[XferDesc]) -> None:
        """Release what `register_memory` registered. Skips what is already released."""
        for descriptor in desc_list:
            self.dereg(descriptor.mr_id)

    def get_serialized_descs(self, desc_list: Sequence[XferDesc]) -> bytes:
        """Encode descriptors, to be sent to a peer by any channel."""
        return serialize(desc_list)

    def deserialize_descs(self, serialized_bytes: bytes) -> list[XferDesc]:
        """Decode a peer's descriptors. Raises `BadArgument` for anything else."""
        return deserialize(serialized_bytes)

    def transfer(
        self, conn_id: int, op_name: str, local_desc_list: Sequence[XferDesc], remote_desc_list: Sequence[XferDesc]
    ) -> tuple[bool, int]:
        """Start to "read" the peer's tensors into ours, or to "write" ours to the peer's. Starts all or none."""
        if op_name not in ("read", "write"):
            raise BadArgument(f'op_name is "read" or "write", not {op_name!r}')
        same_length(None, local_desc_list, remote_desc_list)

        def move(peer: Peer) -> Transfer:
            pairs = zip(local_desc_list, remote_desc_list, strict=True)
            parts = [
                (Advert(theirs.advert), 0, self._memory_at(ours.mr_id, ours.addr, ours.size)) for ours, theirs in pairs
            ]
            return peer.readv(parts) if op_name == "read" else peer.writev(parts)

        return self._begin(conn_id, move)

    def queue_read_response(self, conn_id: int, item: bytes) -> bool:
        """Whether the item is ours and can be read. The reader fetches the bytes itself, so nothing is queued."""
        with self._lock:
            if conn_id not in self._peers or len(item) != ITEM_BYTES:
                return False
            ours = [(known, size) for (_, _, size), known in self._items.items()]
        return any(is_part(item, known, size) for known, size in ours)

    # Transfers.

    def read_async(self, conn_id: int, mr_id: int, ptr: int, size: int, meta: bytes) -> tuple[bool, int]:
        """Start to read what an item names."""
        begun: tuple[bool, int] = self.readv_async(conn_id, [mr_id], [ptr], [size], [meta])
        return begun

    def write_async(self, conn_id: int, mr_id: int, ptr: int, size: int, meta: bytes) -> tuple[bool, int]:
        """Start to write to what an item names."""
        begun: tuple[bool, int] = self.writev_async(conn_id, [mr_id], [ptr], [size], [meta])
        return begun

    readv_async = _vector_call("readv", waits=False, said="Start to read what items name: all or none.")
    writev_async = _vector_call("writev", waits=False, said="Start to write to what items name: all or none.")

    def read(self, conn_id: int, mr_id: int, ptr: int, size: int, meta: bytes) -> bool:
        """Read what an item names."""
        return bool(self.readv(conn_id, [mr_id], [ptr], [size], [meta]))

    def write(self, conn_id: int, mr_id: int, ptr: int, size: int, meta: bytes) -> bool:
        """Write to what an item names."""
        return bool(self.writev(conn_id, [mr_id], [ptr], [size], [meta]))

    readv = _vector_call("readv_now", waits=True, said="Read what items name.")
    writev = _vector_call("writev_now", waits=True, said="Write to what items name, or nowhere if one item is refused.")

    readv_ipc_async = _vector_call_ipc("readv", waits=False, said="Start to read what items name: all or none.")
    writev_ipc_async = _vector_call_ipc("writev", waits=False, said="Start to write to what items name.")
    readv_ipc = _vector_call_ipc("readv_now", waits=True, said="Read what items name.")
    writev_ipc = _vector_call_ipc("writev_now", waits=True, said="Write to what items name.")

    def read_ipc_async(self, conn_id: int, ptr: int, size: int, info: bytes) -> tuple[bool, int]:
        """Start to read what an item names. The caller keeps the memory in place until the transfer ends."""
        begun: tuple[bool, int] = self.readv_ipc_async(conn_id, [ptr], [size], [info])
        return begun

    def write_ipc_async(self, conn_id: int, ptr: int, size: int, info: bytes) -> tuple[bool, int]:
        """Start to write to what an item names. The caller keeps the memory in place until the transfer ends."""
        begun: tuple[bool, int] = self.writev_ipc_async(conn_id, [ptr], [size], [info])
        return begun

    def read_ipc(self, conn_id: int, ptr: int, size: int, info: bytes) -> bool:
        """Read what an item names."""
        return bool(self.readv_ipc(conn_id, [ptr], [size], [info]))

    def write_ipc(self, conn_id: int, ptr: int, size: int, info: bytes) -> bool:
        """Write to what an item names."""
        return bool(self.writev_ipc(conn_id, [ptr], [size], [info]))

    def send_async(self, conn_id: int, mr_id: int, ptr: int, size: int, tag: int = 0) -> tuple[bool, int]:
        """Start to send to the peer's next receive with this tag."""
        return self._begin(conn_id, lambda peer: peer.send(self._memory_at(mr_id, ptr, size), tag=tag))

    def recv_async(self, conn_id: int, mr_id: int, ptr: int, size: int, tag: int = 0) -> tuple[bool, int]:
        """Start to receive the peer's next send with this tag."""
        return self._begin(conn_id, lambda peer: peer.recv(self._memory_at(mr_id, ptr, size), tag=tag))

    def send_ipc_async(self, conn_id: int, ptr: int, size: int) -> tuple[bool, int]:
        """Start to send. The caller keeps the memory in place until the transfer ends."""
        return self._begin(conn_id, lambda peer: peer.send(self._memory_at(None, ptr, size)))

    def recv_ipc_async(self, conn_id: int, ptr: int, size: int) -> tuple[bool, int]:
        """Start to receive. The caller keeps the memory in place until the transfer ends."""
        return self._begin(conn_id, lambda peer: peer.recv(self._memory_at(None, ptr, size)))

    def send_ipc(self, conn_id: int, ptr: int, size: int) -> bool:
        """Send, and return once the peer has the bytes."""
        return self._now(conn_id, lambda peer: peer.send(self._memory_at(None, ptr, size)).wait())

    def recv_ipc(self, conn_id: int, ptr: int, size: int) -> bool:
        """Receive, and return once the bytes are here."""
        return self._now(conn_id, lambda peer: peer.recv(self._memory_at(None, ptr, size)).wait())

    send_async_with_tag = send_async
    recv_async_with_tag = recv_async

    sendv_async = _row_call("send", waits=False, said="Start to send several buffers, each to one receive.")
    recvv_async = _row_call("recv", waits=False, said="Start to receive into several buffers, each from one send.")
    sendv = _row_call("send", waits=True, said="Send several buffers, and return once the peer has all.")
    recvv = _row_call("recv", waits=True, said="Receive into several buffers, and return once all have arrived.")

    def send(self, conn_id: int, mr_id: int, ptr: int, size: int, tag: int = 0) -> bool:
        """Send, and return once the peer has the bytes."""
        return self._now(conn_id, lambda peer: peer.send(self._memory_at(mr_id, ptr, size), tag=tag).wait())

    def recv(self, conn_id: int, mr_id: int, ptr: int, size: int, tag: int = 0) -> bool:
        """Receive, and return once the bytes are here."""
        return self._now(conn_id, lambda peer: peer.recv(self._memory_at(mr_id, ptr, size), tag=tag).wait())

    def poll_async(self, transfer_id: int) -> tuple[bool, bool]:
        """(ok, done) of a transfer, which stays the same after its end; (False, True) if it failed or never existed."""
        with self._lock:
            transfer = self._transfers.get(transfer_id)
        if transfer is None:
            return False, True
        if not transfer.poll():
            return True, False
        return transfer.state == "done", True

    def failure(self, transfer_id: int) -> str:
        """Why a transfer failed; empty when it did not."""
        with self._lock:
            transfer = self._transfers.get(transfer_id)
        if transfer is None:
            return f"there is no transfer {transfer_id}"
        try:
            if transfer.poll():
                transfer.result()
        except WeftError as error:
            return str(error)
        return ""

    # Notifications.

    def send_notification(self, conn_id: int, name: bytes, message: bytes) -> bool:
        """Send a notification of any size."""
        return self._now(conn_id, lambda peer: peer.notify(name, message, timeout=REQUEST_MS_MAX / 1000).wait())

    def get_notifications(self) -> list[tuple[bytes, bytes]]:
        """Names and messages of the notifications since the last call; empty once the endpoint is closed."""
        try:
            return [(notice.name, notice.content) for notice in self._endpoint.notifications()]
        except Closed:
            return []

    def close(self) -> None:
        """Close everything. Closing twice is harmless."""
        self._endpoint.close()

    def _keep(self, peer: Peer) -> int:
        with self._lock:
            number = next(self._numbers)
            self._peers[number] = peer
            return number

    def _peer(self, conn_id: int) -> Peer:
        with self._lock:
            peer = self._peers.get(conn_id)
        if peer is None:
            raise BadArgument(f"there is no connection {conn_id}; it was removed or never existed")
        return peer

    def _memory_at(self, mr_id: int | None, ptr: int, size: int) -> Any:
        """The caller's memory, as a checked part of a registration. Without one, the caller must keep it valid."""
        if mr_id is None:
            if size <= 0 or ptr <= 0:
                raise BadArgument(f"{size} bytes at {ptr:#x} are not valid memory")
            return (ctypes.c_char * size).from_address(ptr)
        with self._lock:
            found = self._memory.get(mr_id)
        if found is None:
            raise BadArgument(f"there is no registration {mr_id}; it was deregistered or never existed")
        if size <= 0 or not found.has(ptr, size):
            raise BadArgument(f"{size} bytes at {ptr:#x} are not inside registration {mr_id}")
        memory = (ctypes.c_char * size).from_address(ptr)
        # The transfer holds this object, which keeps the tensor alive even after its registration has ended.
        vars(memory)["of"] = found.thing
        return memory

    def _vector(
        self,
        peer: Peer,
        mr_ids: Sequence[int | None],
        ptrs: Sequence[int],
        sizes: Sequence[int],
        items: Sequence[bytes],
    ) -> list[tuple[Advert, int, Any]]:
        parts = []
        for mr_id, ptr, size, item in zip(mr_ids, ptrs, sizes, items, strict=True):
            advert, offset, advertised = advert_of(item, peer, self._endpoint.cluster_id)
            if size > advertised:
                raise BadArgument(f"{size} bytes are more than the {advertised} of the item")
            parts.append((advert, offset, self._memory_at(mr_id, ptr, size)))
        return parts

    def _begin(self, conn_id: int, begin: Any) -> tuple[bool, int]:
        try:
            transfer: Transfer | ManyTransfers = begin(self._peer(conn_id))
        except WeftError:
            return False, 0
        with self._lock:
            number = next(self._numbers)
            self._transfers[number] = transfer
            if len(self._transfers) > _ENDED_MAX:
                oldest = next((old for old, kept in self._transfers.items() if kept.poll()), None)
                if oldest is not None:
                    del self._transfers[oldest]
        return True, number

    def _now(self, conn_id: int, move: Any) -> bool:
        try:
            move(self._peer(conn_id))
        except WeftError:
            return False
        return True
