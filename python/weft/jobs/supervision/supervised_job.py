"""What the supervisor tells a job's connection to its cluster."""

from collections.abc import Callable, Sequence

from msgspec import Struct

from weft.jobs.outage_notice import OutageNotice
from weft.jobs.sizes import Sizes
from weft.jobs.supervision.pager_channel import Send
from weft.jobs.supervision.use import Use


class SupervisedJob(Struct, frozen=True, kw_only=True):
    """A job's settings, and functions that return its current state."""

    name: str
    """It begins the names of the temporary regions on lenders."""
    command: Sequence[str]
    sizes: Sizes
    outage: OutageNotice
    send: Send
    use: Callable[[], Use]
    stalled: Callable[[], float]
    is_only_on_disk: Callable[[], bool]
