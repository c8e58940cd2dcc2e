"""Asks a job's cluster what it can lend."""

from typing import Final, NamedTuple

from weft.client.cluster import Cluster
from weft.client.regions.lenders_elsewhere import describe_lack
from weft.model.errors import ClusterNotFound, Disconnected, TimedOut, Unavailable, Unreachable

OUTAGES: Final = (Unreachable, TimedOut, Disconnected, Unavailable, ClusterNotFound)
"""The coordinator is down, hangs or is being replaced, or no node has joined it yet."""


class Survey(NamedTuple):
    """The pool's free memory, and a warning if that is of no use to the job."""

    free_bytes: int
    lack: str | None


def survey_pool(cluster: Cluster) -> Survey:
    """Raises WeftError."""
    return Survey(cluster.capacity().free_bytes, describe_lack(cluster))
