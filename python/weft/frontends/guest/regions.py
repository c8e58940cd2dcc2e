"""The regions of guests: who runs a guest, and who waits to go on with it."""

import contextlib
import os
import time
from collections.abc import Callable, Iterator
from typing import Final

from weft.client.cluster import Cluster
from weft.client.regions.region import Region
from weft.frontends.guest.saved_guest import STATE_BYTES_MAX
from weft.model.decoding import decode_count
from weft.model.errors import BadArgument, RegionInUse, RegionNotFound, TimedOut, WeftError
from weft.model.region import GUEST_PREFIX
from weft.model.sizes import format_sizes

_WAITING_PREFIX: Final = "guest-next/"
_SIGN_BYTES: Final = 4096
# The guest stands still while this is looked at, so a look should be short.
_LOOKED_S: Final = 0.01

_PID_MAX: Final = 2**31 - 1


def region_of(name: str) -> str:
    """The name of a guest's region."""
    return GUEST_PREFIX + name


def new_region(cluster: Cluster, name: str, size_bytes: int, replicas: int) -> Region:
    """A region for a guest that begins. Raises RegionInUse if there is a guest of that name."""
    with contextlib.suppress(RegionNotFound):
        region = cluster.region(region_of(name))
        runs, remedy = "", f"`weft region delete {region.name}` removes it"
        if holders := _holders(region):
            runs = f", which {holders[0]} runs"
            remedy = f"if that process was killed, `weft region delete --force {region.name}` frees its memory"
        raise RegionInUse(
            f"there is a guest {name!r} already{runs}: choose another name. --again resumes a saved one; {remedy}",
            region=region.name,
        )
    return cluster.region(region_of(name), size_bytes, replicas=replicas, elsewhere=True).wait_ready()


def saved_region(cluster: Cluster, name: str, size_bytes: int) -> Region:
    """The region of a guest that is to go on. Raises BadArgument if QEMU was given another size of memory."""
    region = cluster.region(region_of(name))
    if region.size_bytes != size_bytes + STATE_BYTES_MAX:
        theirs, ours = format_sizes(region.size_bytes - STATE_BYTES_MAX, size_bytes)
        raise BadArgument(f"the guest {name!r} has {theirs} of memory, and QEMU would get {ours}; give the same -m")
    return region


@contextlib.contextmanager
def waiting_for(cluster: Cluster, name: str) -> Iterator[None]:
    """Let others know that this machine will go on with the guest. Raises RegionInUse if another one waits.

    The sign is the name of a small region. No lender has to answer for that, so one that has just died delays nothing.
    """
    sign = _sign_of(name, machine_of(cluster.holder))
    if others := [other for other in _waiting(cluster, name) if other != sign]:
        raise RegionInUse(
            f"{others[0].rpartition('/')[2]} waits for the guest {name!r} already. If it no longer does, run "
            f"`weft region delete {others[0]}`",
            region=others[0],
        )
    cluster.region(sign, _SIGN_BYTES)
    try:
        yield
    finally:
        with contextlib.suppress(WeftError):
            cluster.ask(cluster.coordinator.delete_region(sign, force=True))


def check_successor(cluster: Cluster, name: str, node: str) -> None:
    """Raise BadArgument unless this machine waits for the guest."""
    waiting = _waiting(cluster, name)
    if _sign_of(name, node) not in waiting:
        others = f"; {waiting[0].rpartition('/')[2]} does" if waiting else ""
        raise BadArgument(
            f"{node} does not wait for the guest {name!r}{others}. Start `weft guest qemu --again --name {name}` "
            "there, with the same arguments for QEMU"
        )


def holder_of(machine: str, name: str) -> str:
    """The holder's name for the attachment of a guest that this process serves."""
    return f"{machine}:{name}-{os.getpid()}"


def machine_of(holder: str) -> str:
    """The machine in the name of an attachment's holder."""
    return holder.rpartition(":")[0]


def guest_of(holder: str) -> str:
    """The guest in the name of an attachment's holder; empty for other programs."""
    return holder.rpartition(":")[2].rpartition("-")[0]


def process_of(holder: str) -> int | None:
    """The process in the name of an attachment's holder."""
    return decode_count(holder.rpartition(":")[2].rpartition("-")[2], _PID_MAX)


def processes_here(region: Region, machine: str) -> list[int]:
    """The processes of a machine that have a region attached now."""
    found = (process_of(holder) for holder in _holders(region.refresh()) if machine_of(holder) == machine)
    return [process for process in found if process is not None]


def await_end(region: Region, gives_up: Callable[[], bool]) -> None:
    """Return when no machine runs the guest any more, or when `gives_up`."""
    while _holders(region.refresh()) and not gives_up():
        time.sleep(_LOOKED_S)


def await_begin(region: Region, timeout_s: float) -> str:
    """Return who runs the guest, as soon as somebody does. Raises TimedOut."""
    ends_at = time.monotonic() + timeout_s
    while not (holders := _holders(region.refresh())):
        if time.monotonic() > ends_at:
            raise TimedOut(
                f"no machine resumed {region.name} within {timeout_s:.0f} s. It is saved there, and "
                "`weft guest qemu --again` resumes it on any machine",
                region=region.name,
            )
        time.sleep(_LOOKED_S)
    return holders[0]


def _sign_of(name: str, node: str) -> str:
    return f"{_WAITING_PREFIX}{name}/{node}"


def _waiting(cluster: Cluster, name: str) -> list[str]:
    return [region.name for region in cluster.regions() if region.name.startswith(_sign_of(name, ""))]


def _holders(region: Region) -> list[str]:
    return [attachment.holder for attachment in region.info.attachments]
