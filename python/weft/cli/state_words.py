"""How commands name the state of a node and of a region: the words of the page at /ui."""

import time
from collections.abc import Sequence
from typing import Final

from weft.api.cluster import ClusterInfo, MemberBody
from weft.api.items import Item
from weft.api.overview import FailedJob, NodeOverview
from weft.api.regions import RegionInfo
from weft.model.sizes import format_size

_WORDS: Final = {"active": "online", "leaving": "draining", "failed": "offline"}
_TIME_MS_MAX: Final = 1 << 47
"""Nodes report times by their own clocks, and later ones are no dates."""


def node_state(status: str) -> str:
    """The state of a node, which the cluster API spells in its own words."""
    return _WORDS.get(status, status)


def condition_words(judged: RegionInfo | Item) -> str:
    """The coordinator's judgement, with its reason."""
    sealed = ", sealed" if judged.sealed else ""
    return f"{judged.condition}{sealed}: {judged.reason}" if judged.reason else f"{judged.condition}{sealed}"


def headline(troubles: Sequence[str]) -> str:
    """The first line of a view of a cluster in trouble."""
    return f"trouble: {', '.join(troubles)}"


def failed_job_words(job: FailedJob) -> str:
    """When and why a job failed. Its command is last, where a narrow terminal cuts the line."""
    return f"job failed at {time.strftime('%H:%M:%S', time.localtime(job.at_ms / 1_000))}, {job.cause}: {job.command}"


def given_back(cluster: ClusterInfo) -> list[str]:
    """The nodes whose machines need their memory now or needed it before, a sentence for each."""
    return [
        f"{member.node_id} {words}" for member in cluster.members if (words := lending_words(member, member.lend_bytes))
    ] + [f"{one.node_id} cannot spill to disk: {one.spill_trouble}" for one in cluster.members if one.spill_trouble]


def lending_words(node: MemberBody | NodeOverview, lend_bytes: int) -> str:
    """Why a machine lends less than usual, and what it reclaimed. Empty if there is nothing to note.

    The offer follows the machine's free memory, so it is usually somewhat below its limit.
    """
    is_reduced = lend_bytes < node.lend_bytes_max // 2
    lent = format_size(lend_bytes) if lend_bytes else "nothing"
    parts = [
        f"lends {lent}{_since(node.lends_since_ms)} (limit {format_size(node.lend_bytes_max)})" if is_reduced else "",
        f"reclaimed {format_size(node.given_back_bytes)}" if node.given_back_bytes else "",
        f"spilled {format_size(node.spilled_bytes)} to disk" if node.spilled_bytes else "",
        "runs on battery" if node.on_battery else "",
    ]
    return ", ".join(part for part in parts if part)


def _since(at_ms: int) -> str:
    """The local time of day, and the date unless it is today."""
    if not 0 < at_ms < _TIME_MS_MAX:
        return ""
    then = time.localtime(at_ms // 1_000)
    return time.strftime(" since %H:%M" if then[:3] == time.localtime()[:3] else " since %Y-%m-%d %H:%M", then)


def troubles(cluster: ClusterInfo) -> list[str]:
    """Why nodes cannot reach each other, a sentence for each."""
    return [member.trouble for member in cluster.members if member.trouble]


def region_title(region: RegionInfo) -> str:
    """A region's name, with the dtype and shape of an array. A shared value goes by the name that it was shared as."""
    return region.name if region.array is None else f"{region.alias or region.name} {region.array}"
