"""Helps the calls of `weft.uccl` that move several ranges at once: their arguments, and their transfers."""

from collections.abc import Sequence
from typing import Any

from weft.dataplane.transfer import Transfer
from weft.model.errors import BadArgument, WeftError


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
        """The number of bytes transferred. Raises the error of the first that failed."""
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
