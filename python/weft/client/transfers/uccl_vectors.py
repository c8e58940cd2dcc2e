"""The vector calls of `weft.client.uccl`: makes its methods that move several ranges at once.

The methods belong to `uccl.Endpoint` and use its registrations and connections.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from weft.dataplane.endpoint import Peer
from weft.dataplane.transfer import Transfer
from weft.model.errors import BadArgument, WeftError


class Caller(Protocol):
    """What the methods need of `uccl.Endpoint`."""

    def _now(self, conn_id: int, move: Any) -> bool: ...

    def _begin(self, conn_id: int, begin: Any) -> tuple[bool, int]: ...

    def _memory_at(self, mr_id: int | None, ptr: int, size: int) -> Any: ...

    def _vector(
        self,
        peer: Peer,
        mr_ids: Sequence[int | None],
        ptrs: Sequence[int],
        sizes: Sequence[int],
        items: Sequence[bytes],
    ) -> list[Any]: ...


def vector_call(verb: str, *, waits: bool, said: str) -> Any:
    """Make a method that moves vectors of items with the method `verb` of `Peer`, waiting or in the background."""

    def call(
        self: Caller,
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


def vector_call_ipc(verb: str, *, waits: bool, said: str) -> Any:
    """Like `vector_call`, for memory without a registration on this side."""

    def call(
        self: Caller, conn_id: int, ptr_v: Sequence[int], size_v: Sequence[int], info_v: Sequence[bytes]
    ) -> bool | tuple[bool, int]:
        same_length(None, ptr_v, size_v, info_v)

        def move(peer: Peer) -> Any:
            return getattr(peer, verb)(self._vector(peer, [None] * len(ptr_v), ptr_v, size_v, info_v))

        return self._now(conn_id, move) if waits else self._begin(conn_id, move)

    call.__doc__ = said
    return call


def row_call(verb: str, *, waits: bool, said: str) -> Any:
    """Make a method that sends or receives several buffers, in order, as one transfer."""

    def call(
        self: Caller,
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


class ManyTransfers:
    """Several transfers polled as one: done when all are done, otherwise the state of the first that is not."""

    def __init__(self, begin: Any, buffers: Sequence[Any], tag: int) -> None:
        self._transfers: list[Transfer] = []
        try:
            for buffer in buffers:
                self._transfers.append(begin(buffer, tag=tag))
        except WeftError:
            for begun in self._transfers:
                begun.cancel()
            raise

    def poll(self) -> bool:
        """Whether all have ended."""
        return all(one.poll() for one in self._transfers)

    @property
    def state(self) -> str:
        """`done` if all are done, otherwise the state of the first that is not."""
        states = [one.state for one in self._transfers]
        return next((state for state in states if state != "done"), "done")

    def wait(self) -> int:
        """Wait for all of them. Returns the number of bytes moved."""
        return sum([one.wait() for one in self._transfers])

    def result(self) -> int:
        """The number of bytes moved. Raises the error of the first that failed."""
        return sum([one.result() for one in self._transfers])


def last_arguments(call: str, arguments: Sequence[Any], named: dict[str, Any], names: tuple[str, ...]) -> list[Any]:
    """The arguments named in `names`, given by position or by name. In older versions, one more came before them."""
    given = [*arguments, *(named.pop(name) for name in names if name in named)]
    if named or len(given) not in (len(names), len(names) + 1):
        raise BadArgument(f"{call} takes {', '.join(names)}, with an optional connection before them")
    return given[-len(names) :]


def all_or_none(items: list[tuple[bool, bytes]]) -> tuple[bool, list[bytes]]:
    """The items if all were made, otherwise none."""
    return (True, [item for _, item in items]) if all(ok for ok, _ in items) else (False, [])


def same_length(num_iovs: int | None, *lists: Sequence[Any]) -> None:
    """Raise `BadArgument` unless all vectors have the same length, and `num_iovs` is that length if given."""
    lengths = {len(one) for one in lists} | ({num_iovs} if num_iovs is not None else set())
    if len(lengths) != 1:
        raise BadArgument(f"the vectors have different lengths: {sorted(lengths)}")
