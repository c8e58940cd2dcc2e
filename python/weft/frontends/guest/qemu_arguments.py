"""What the arguments for QEMU say of the guest's memory, and which of them cannot be served."""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from weft.model.errors import BadArgument
from weft.model.sizes import parse_size

_MEMORY_BYTES: Final = 128 << 20
"""QEMU's own default."""


def memory_bytes(arguments: Sequence[str]) -> int:
    """The guest's memory as QEMU's arguments ask for it. Raises BadArgument for what cannot be served."""
    asked = None
    for option, value in pairwise([*arguments, ""]):
        if option in ("-m", "--m", "-memory"):
            asked = value
        if option in ("-mem-path", "-mem-prealloc", "-numa") or "memory-backend=" in value:
            raise BadArgument(f"QEMU's {option} conflicts with Weft's memory backend; remove it")
        if option in ("-daemonize", "--daemonize"):
            raise BadArgument(
                f"QEMU's {option} detaches from the process that serves the guest's memory; remove it, and start "
                "`weft guest qemu` in the background instead, with `&` or as a service"
            )
    if asked is None:
        return _MEMORY_BYTES
    first, *more = asked.split(",")
    if more:
        raise BadArgument(f"memory hotplug is not supported; use -m {first.removeprefix('size=')}")
    size = first.removeprefix("size=")
    # QEMU takes a bare number as MiB.
    return parse_size(f"{size}MiB" if size.isdigit() else size)
