"""The message in which a VMM hands over its guest's memory, as Firecracker sends it when it restores a snapshot.

One `sendmsg` has the parts of the memory as JSON, and the descriptors: [userfaultfd] from Firecracker, and
[userfaultfd, memfd] from a VMM that lets pages be evicted.
"""

import os
import socket
import time
from pathlib import Path
from typing import Final, Self

import msgspec

from weft.api.client.type_info import prepared
from weft.model.decoding import decode_json
from weft.model.errors import BadArgument, TimedOut
from weft.runtime.readable import is_readable

# A guest has a handful of parts, of 150 bytes each.
_TEXT_BYTES_MAX: Final = 64 << 10
_DESCRIPTORS_MAX: Final = 4
_PAGE_BYTES: Final = 4096


class _Part(msgspec.Struct, frozen=True):
    """A part of the memory, with Firecracker's names. Versions without huge pages send no `page_size`."""

    base_host_virt_addr: int
    size: int
    offset: int
    page_size: int = _PAGE_BYTES


class VmmMemory(msgspec.Struct, frozen=True, kw_only=True):
    """The memory of a guest in its VMM. `parts` are address, bytes and offset of each part."""

    uffd: int
    memfd: int | None
    parts: list[tuple[int, int, int]]

    @classmethod
    def receive(cls, connection: socket.socket, timeout_s: float) -> Self:
        """Receive the message. Raises BadArgument for anything else, and TimedOut."""
        ends_at = time.monotonic() + timeout_s
        text, descriptors = b"", list[int]()
        try:
            while True:
                if not is_readable(connection, ends_at - time.monotonic()):
                    raise TimedOut(f"the VMM has connected, and sent no complete message within {timeout_s:.0f} s")
                received, more, _, _ = socket.recv_fds(connection, _TEXT_BYTES_MAX, _DESCRIPTORS_MAX)
                text, descriptors = text + received, descriptors + more
                if not received or len(text) > _TEXT_BYTES_MAX or (parts := _parse(text)) is not None:
                    break
            if not received or len(text) > _TEXT_BYTES_MAX:
                raise BadArgument(f"the VMM sent {text[:80]!r}, which does not describe its guest's memory")
            assert parts is not None, "the loop ends with them"
            return cls._checked(parts, descriptors)
        except BaseException:
            for descriptor in descriptors:
                os.close(descriptor)
            raise

    @classmethod
    def _checked(cls, parts: list[_Part], descriptors: list[int]) -> Self:
        if not 1 <= len(descriptors) <= 2:
            raise BadArgument(
                f"the VMM sent {len(descriptors)} descriptors, not a userfaultfd and perhaps a memfd; Firecracker "
                "sends a userfaultfd with the backend_type Uffd"
            )
        if len(descriptors) == 1 and _is_memfd(descriptors[0]):
            raise BadArgument(
                "the VMM sent only a memfd, as at boot, so its page faults cannot be handled: take a snapshot, and "
                "restore that with this socket"
            )
        if any(part.page_size != _PAGE_BYTES for part in parts):
            raise BadArgument("the guest has huge pages, which cannot be paged; turn off `huge_pages`")
        return cls(
            uffd=descriptors[0],
            memfd=descriptors[1] if len(descriptors) == 2 else None,
            parts=[(part.base_host_virt_addr, part.size, part.offset) for part in parts],
        )

    @property
    def size_bytes(self) -> int:
        """The size of the guest's memory."""
        return sum(size for _, size, _ in self.parts)

    def close(self) -> None:
        """Close the descriptors."""
        os.close(self.uffd)
        if self.memfd is not None:
            os.close(self.memfd)


def _is_memfd(descriptor: int) -> bool:
    return str(Path(f"/proc/self/fd/{descriptor}").readlink()).startswith("/memfd:")


def _parse(text: bytes) -> list[_Part] | None:
    """The parts, or None as long as the text is not complete."""
    try:
        return decode_json(text, prepared(list[_Part]))
    except msgspec.ValidationError as error:
        raise BadArgument(f"the VMM's description of its guest's memory is wrong: {error}") from error
    except msgspec.DecodeError:
        return None
