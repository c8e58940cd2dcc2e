"""`weft status`: shows the nodes and the regions in 80 columns; with --peers, also the transports between nodes."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress

import click
from click.exceptions import Exit
from msgspec import UNSET, Struct, UnsetType
from rich.table import Table

from weft.api.caches import CacheSummary
from weft.api.chain import ChainStatus, describe_troubles
from weft.api.cluster import ClusterInfo, PeerInfo
from weft.api.endpoints import EndpointInfo
from weft.api.items import Item, MachineRisk
from weft.api.overview import CoordinatorOverview, EngineOverview, FailedJob, OverviewPart, UserOverview
from weft.api.regions import RegionList
from weft.cli.cache import cache_table
from weft.cli.chain_status import describe_margin, member_table
from weft.cli.connection import end_without_nodes, with_cluster
from weft.cli.coordinators import probed_overview, write_trouble
from weft.cli.item_tables import item_table
from weft.cli.options import json_option
from weft.cli.output import console, format_age, new_table, print_json
from weft.cli.protection import describe_protection
from weft.cli.state_words import (
    failed_job_words,
    given_back,
    headline,
    node_state,
    troubles,
)
from weft.client.cluster import Cluster
from weft.config import join_address
from weft.dataplane.transport_selection import format_transport
from weft.model.errors import ChainNotFound, ClusterNotFound, Failed, Unavailable
from weft.model.sizes import format_size
from weft.model.url_redaction import redact
from weft.model.wording import format_count, name_some


class Status(Struct, frozen=True, kw_only=True):
    """Everything that `weft status` shows, as the coordinator describes it."""

    cluster: ClusterInfo
    endpoints: dict[str, EndpointInfo]
    regions: RegionList
    items: list[Item]
    risks: list[MachineRisk]
    caches: list[CacheSummary] = []
    troubles: list[str] = []
    suspect: list[str] = []
    unknown: list[str] = []
    failed_jobs: list[FailedJob] = []
    engines: list[EngineOverview] = []
    users: list[UserOverview] = []
    coordinators: list[CoordinatorOverview] = []
    chain: ChainStatus | UnsetType = UNSET
    is_writable: bool = True


@click.command()
@click.option("--peers", is_flag=True, help="Show the transport between nodes, and the reason for any fallback.")
@with_cluster
@json_option
def status(peers: bool, cluster: Cluster, as_json: bool) -> None:
    """Show coordinators, nodes, regions, memory by user, caches and inference engines.

    The exit status is 1 if the cluster cannot write.
    """
    with nullcontext() if as_json else end_without_nodes(cluster):
        shown = read_status(cluster, None if as_json else lambda engines: console().print(_engine_table(engines)))
    if as_json:
        print_json(shown)
    else:
        _print(shown, cluster.url, peers=peers)
    if not shown.is_writable:
        raise Exit(1)


def read_status(cluster: Cluster, on_lone_engines: Callable[[list[EngineOverview]], None] | None = None) -> Status:
    """Ask the coordinators. Raises ClusterNotFound without nodes, after passing on the engines, which need none."""
    overview, caches, failure = OverviewPart(), [], None
    chain: ChainStatus | UnsetType = UNSET
    try:
        with suppress(ChainNotFound):
            chain = cluster.ask(cluster.coordinator.chain())
        if chain is not UNSET and chain.failures_left < 0:
            failure = describe_margin(chain)
        else:
            caches = cluster.caches()
            overview = probed_overview(cluster)
    except Failed as error:
        # Followers still describe the nodes and regions.
        if isinstance(error, Unavailable) or len(cluster.urls) > 1:
            failure = write_trouble(cluster.health())
        if failure is None and not isinstance(error, Unavailable):
            raise
    try:
        described = cluster.describe()
    except ClusterNotFound:
        if overview.engines and on_lone_engines is not None:
            on_lone_engines(overview.engines)
        raise
    found = [failure] if failure else overview.cluster.troubles if overview.cluster else []
    # The writer's own account of the members may be two seconds older.
    found = list(dict.fromkeys([*found, *(() if chain is UNSET else describe_troubles(chain.members))]))
    return Status(
        cluster=described,
        endpoints=cluster.endpoints().endpoints,
        regions=cluster.capacity(),
        items=cluster.ask(cluster.coordinator.items()),
        risks=cluster.ask(cluster.coordinator.risks()).machines,
        caches=caches,
        troubles=found,
        suspect=[node.id for node in overview.nodes or () if node.status == "suspect"],
        unknown=[node.id for node in overview.nodes or () if node.status == "unknown"],
        failed_jobs=overview.failed_jobs or [],
        engines=overview.engines or [],
        users=overview.users or [],
        coordinators=overview.coordinators or [],
        chain=chain,
        is_writable=failure is None and (overview.cluster is None or overview.cluster.is_writable),
    )


def _print(shown: Status, url: str, *, peers: bool) -> None:
    out = console()
    if shown.troubles:
        out.print(headline(shown.troubles), style="bold red", soft_wrap=True)
    out.print(
        f"cluster {shown.cluster.name}: {format_count(shown.cluster.nodes, 'node')}, "
        f"{format_size(shown.regions.lent_bytes)} lent, "
        f"{format_size(shown.regions.free_bytes)} free"
    )
    if shown.chain is not UNSET:
        out.print(member_table(shown.chain))
        out.print(describe_margin(shown.chain))
    elif len(shown.coordinators) > 1:
        out.print(_coordinator_table(shown.coordinators))
    elif shown.coordinators:
        (only,) = shown.coordinators
        on_machine = f", on {', '.join(only.nodes)}" if only.nodes else ""
        out.print(f"coordinator: {only.address or redact(url)}{on_machine}", soft_wrap=True)
    out.print(_node_table(shown))
    protection = describe_protection(url, shown.cluster, shown.endpoints)
    for trouble in (protection.summary, *protection.gaps, *troubles(shown.cluster), *given_back(shown.cluster)):
        out.print(trouble, soft_wrap=True)
    for job in shown.failed_jobs:
        out.print(failed_job_words(job), style="red", soft_wrap=True)
    if shown.items:
        out.print(item_table(shown.items, is_brief=True))
    if needed := [risk.node_id for risk in shown.risks if risk.verdict == "loses data"]:
        out.print(f"no other machine has some data of {name_some(needed)}; see `weft region list`", soft_wrap=True)
    if doubted := [risk.node_id for risk in shown.risks if risk.verdict == "unknown"]:
        out.print(f"what a failure of {name_some(doubted)} would lose is not known yet", soft_wrap=True)
    if shown.users:
        out.print(_user_table(shown.users))
    if shown.caches:
        out.print(cache_table(shown.caches))
    if shown.engines:
        out.print(_engine_table(shown.engines))
    if peers:
        out.print(_peer_table(shown))
        for reason in _reasons(shown):
            out.print(reason)


def _coordinator_table(coordinators: Sequence[CoordinatorOverview]) -> Table:
    table = new_table("coordinator", "role", "machine")
    for one in coordinators:
        table.add_row(one.address, one.role, "removed" if one.is_removed else ", ".join(one.nodes) or "-")
    return table


def _node_table(shown: Status) -> Table:
    table = new_table("node", "status", "endpoint", ">lends", ">free", ">last beat")
    doubts = dict.fromkeys(shown.suspect, "suspect") | dict.fromkeys(shown.unknown, "unknown")
    for member in shown.cluster.members:
        endpoint = shown.endpoints.get(str(member.node_id))
        table.add_row(
            str(member.node_id),
            doubts.get(str(member.node_id)) or node_state(member.status),
            _address(endpoint),
            format_size(member.lend_bytes),
            format_size(member.free_bytes),
            format_age(member.last_beat_ms_ago),
        )
    return table


def _user_table(users: Sequence[UserOverview]) -> Table:
    table = new_table("user (self-reported)", ">memory", ">quota", ">caches", ">regions", "hosts")
    for one in users:
        table.add_row(
            one.user or "-",
            format_size(one.held_bytes),
            _quota_words(one),
            format_size(one.cache_bytes) if one.cache_bytes else "-",
            str(one.regions),
            ", ".join(one.hosts) or "-",
        )
    return table


def _quota_words(user: UserOverview) -> str:
    if user.quota_bytes is None:
        return "-"
    return format_size(user.quota_bytes) + (", exceeded" if user.held_bytes > user.quota_bytes else "")


def _engine_table(engines: Sequence[EngineOverview]) -> Table:
    table = new_table("engine", "state", ">free", "url", "models")
    for engine in engines:
        table.add_row(
            "/".join(filter(None, (engine.node_id, engine.pool_id, engine.replica_id))),
            engine.state,
            f"{engine.slots_free}/{engine.slots_total}",
            engine.url or "-",
            ", ".join(engine.models) or "-",
        )
    return table


def _peer_table(shown: Status) -> Table:
    """How each node reaches others."""
    table = new_table("from", "to", "transport", ">round trip", "distance", "transferred")
    for member in shown.cluster.members:
        for peer in member.peers:
            how, round_trip = format_transport(peer.transport, tls=peer.tls), f"{peer.rtt_us:.0f} us"
            table.add_row(str(member.node_id), str(peer.node_id), how, round_trip, peer.tier, _moved(peer))
    return table


def _moved(peer: PeerInfo) -> str:
    """The bytes moved by each transport."""
    moved = [f"{format_size(count)} by {transport}" for transport, count in sorted(peer.moved_bytes.items())]
    return ", ".join(moved) or "-"


def _reasons(shown: Status) -> list[str]:
    """Why better transports are not used, for each node."""
    return [
        f"{member.node_id}: {reason}"
        for member in shown.cluster.members
        for peer in member.peers
        for reason in peer.reasons
    ]


def _address(endpoint: EndpointInfo | None) -> str:
    if endpoint is None or endpoint.tcp_addr is None or endpoint.tcp_port is None:
        return "-"
    return join_address(endpoint.tcp_addr, endpoint.tcp_port)
