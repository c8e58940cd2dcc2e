"""A guest that stands still: its memory is in its region, and the state of its devices behind it.

guest/web:  | memory | header, a page | state of the devices | free |
"""

import hashlib
from typing import Final

import msgspec

from weft.api.client.type_info import prepared
from weft.client.regions.attachment import Attachment
from weft.model.decoding import decode_json
from weft.model.errors import BadArgument
from weft.model.sizes import format_size

STATE_BYTES_MAX: Final = 32 << 20
"""Space behind a guest's memory. QEMU's state takes 0.3 MiB, and the memory of a graphics card at most 16."""
_HEADER_BYTES: Final = 4096


class _Header(msgspec.Struct, frozen=True, kw_only=True):
    weft_guest: int = 1
    state_bytes: int
    sha256: str


def save_state(attachment: Attachment, state: bytes) -> None:
    """Write the state of the devices. The next flush makes the guest a saved one."""
    start = attachment.size_bytes - STATE_BYTES_MAX
    if len(state) > STATE_BYTES_MAX - _HEADER_BYTES:
        raise BadArgument(
            f"the devices of this guest have {format_size(len(state))} of state, and {format_size(STATE_BYTES_MAX)} "
            "fit; start it with fewer devices, such as no graphics card"
        )
    header = msgspec.json.encode(_Header(state_bytes=len(state), sha256=hashlib.sha256(state).hexdigest()))
    attachment.write(start + _HEADER_BYTES, state)
    attachment.write(start, header.ljust(_HEADER_BYTES))


def find_state(attachment: Attachment) -> bytes | None:
    """The state of the devices of a saved guest; None if the region has no saved guest."""
    start = attachment.size_bytes - STATE_BYTES_MAX
    if start <= 0:
        return None
    try:
        header = decode_json(attachment.read(start, _HEADER_BYTES).rstrip(b" "), prepared(_Header))
    except msgspec.DecodeError:
        return None
    if not 0 < header.state_bytes <= STATE_BYTES_MAX - _HEADER_BYTES:
        return None
    state = attachment.read(start + _HEADER_BYTES, header.state_bytes)
    return state if hashlib.sha256(state).hexdigest() == header.sha256 else None


def forget_state(attachment: Attachment) -> None:
    """Make the guest one that runs: it must not begin again from here, because its disks go on."""
    attachment.write(attachment.size_bytes - STATE_BYTES_MAX, bytes(_HEADER_BYTES))
