"""Finds the coordinator that commands should name, and why a cluster cannot write."""

from contextlib import suppress

from weft import config
from weft.api.cluster import HealthBody
from weft.api.overview import OverviewPart
from weft.client import Client
from weft.client.cluster import Cluster
from weft.model.errors import WeftError

_TIMEOUT_S = 1.0
_OVERVIEWS_MAX = 8
"""The writer delays each response while it probes its journal, and this many outlast the probe."""


def writer_url(cluster: Cluster, health: HealthBody) -> str:
    """The configured URL if it leads to the writer, as a proxy's does. Otherwise the writer's, if one has responded."""
    if (
        health.role != "writer"
        or not config.is_base_url(health.writer)
        or (cluster.url.startswith("https:") and health.writer.startswith("http:"))
    ):
        return cluster.url
    return cluster.url if role_at(cluster.url) == "writer" else health.writer


def role_at(url: str) -> str | None:
    """The role of the coordinator at exactly this URL; None if it does not respond."""
    with suppress(WeftError), Client(url, timeout=_TIMEOUT_S) as client:
        return client.show_health().role
    return None


def probed_overview(cluster: Cluster) -> OverviewPart:
    """The overview, once the writer knows whether its journal accepts writes."""
    for _ in range(_OVERVIEWS_MAX):
        overview = cluster.ask(cluster.coordinator.overview())
        if overview.cluster is None or not overview.cluster.is_probing:
            break
    return overview


def write_trouble(health: HealthBody) -> str | None:
    """Why writes fail. Clients prefer the writer's response, so a follower's means that no writer responds."""
    if health.role == "follower":
        return (
            f"writes fail because the writer {health.writer} is not responding, and no follower has taken over; "
            "check the journal's server, and the network"
        )
    return health.trouble or None
