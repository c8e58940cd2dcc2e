"""Founds and destroys the cluster, and opens the log and its terms."""

from typing import Final

from msgspec import UNSET

from weft.ledger.core.access import record_writer_key
from weft.ledger.core.array_generations import fenced, takes_writers
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import mark_endpoints_changed
from weft.ledger.core.node import describe_joining
from weft.ledger.core.state import GENERATIONS_PER_MS, Draft, Ledger, View
from weft.model.cluster import Cluster
from weft.model.commands import DestroyCluster, FoundCluster, OpenLedger, OpenTerm
from weft.model.errors import ClusterExists, ClusterNotFound, NodeExists
from weft.model.events import ClusterDestroyed, ClusterFounded, Event, LedgerOpened, TermOpened
from weft.model.ids import NodeId, Term

_TERM_GAP_MS: Final = 10_000
"""Leaves ten million generations to the previous term, for the numbers that it gave out without logging them."""


def existing_cluster(view: View) -> Cluster:
    """The cluster. Raises `ClusterNotFound`."""
    if view.cluster is None:
        raise ClusterNotFound("no cluster exists; create one with POST /cluster")
    return view.cluster


def decide_open_ledger(view: View, command: OpenLedger, context: DecisionContext) -> tuple[Event, ...]:
    """Begin an empty log with the cluster's id. Changes nothing in a log that has begun."""
    if view.ledger is not None:
        return ()
    return (LedgerOpened(cluster_id=context.cluster_id(), policy=command.policy),)


def decide_open_term(view: View, command: OpenTerm, context: DecisionContext) -> tuple[Event, ...]:
    """Begin the next term, for the writer that appends this event."""
    if 0 < command.above <= view.generation:
        return ()
    term = view.ledger.term if view.ledger is not None else 0
    abandoned = command.abandoned or UNSET
    return (
        TermOpened(
            term=Term(term + 1),
            writer=command.writer,
            address=command.address,
            abandoned=abandoned,
            at_ms=_term_time_ms(view, command, context),
            key=command.key or UNSET,
        ),
    )


def _term_time_ms(view: View, command: OpenTerm, context: DecisionContext) -> int:
    """The time from which a new term's generations are derived: now, unless the clock is behind earlier generations.

    Then the term skips ahead by a random amount, so that two terms begun from one backup do not share generations.
    """
    highest_ms = max(view.generation, command.above) // GENERATIONS_PER_MS
    if context.now_ms >= highest_ms:
        return context.now_ms
    # A region that seems to be newer than the term would continue its own count, which a restored log repeats.
    highest_ms = max([highest_ms, *(region.created_at_ms for region in view.regions.values())])
    return highest_ms + _TERM_GAP_MS + int.from_bytes(context.rng[:4]) % _TERM_GAP_MS


def decide_found(view: View, command: FoundCluster, context: DecisionContext) -> tuple[Event, ...]:
    """Found the cluster. Refuses a second cluster, and a node that is named twice."""
    if view.cluster is not None:
        raise ClusterExists(f"a cluster already exists: {view.cluster.name!r}", cluster_name=view.cluster.name)
    events: list[Event] = [ClusterFounded(name=command.name, at_ms=context.now_ms)]
    seen: set[NodeId] = set()
    for joining in command.nodes:
        node_id = joining.node.node_id
        if node_id in seen:
            raise NodeExists(f"node {node_id} is listed twice", node_id=node_id)
        seen.add(node_id)
        events.extend(describe_joining(joining, context))
    return tuple(events)


def decide_destroy(view: View, command: DestroyCluster, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Destroy the cluster with everything in it, open attachments included, as the cluster API requires."""
    return (ClusterDestroyed(name=existing_cluster(view).name),)


def apply_ledger_opened(draft: Draft, event: LedgerOpened) -> None:
    """Set the cluster that the log belongs to."""
    draft.ledger = Ledger(cluster_id=event.cluster_id, policy=event.policy, term=Term(0), writer="")


def apply_term_opened(draft: Draft, event: TermOpened) -> None:
    """Set the term and its writer, and begin its generations above all earlier ones."""
    ledger = draft.ledger
    assert ledger is not None, "a term is opened in a ledger"
    draft.ledger = Ledger(
        cluster_id=ledger.cluster_id,
        policy=ledger.policy,
        term=event.term,
        writer=event.writer,
        address=event.address,
        access=ledger.access,
    )
    if event.key is not UNSET:
        record_writer_key(draft, event.key)
    draft.begins_term = True
    if event.at_ms is not UNSET:
        draft.generations = draft.generations.at_term(event.at_ms, draft.sequence)
    # If the log was set back to an older copy, lenders know higher floors than it does.
    for region in [region for region in draft.regions.values() if takes_writers(region)]:
        draft.regions.put(region.region_id, fenced(region, draft.generations.first))


def apply_cluster_founded(draft: Draft, event: ClusterFounded) -> None:
    """Set the cluster."""
    draft.cluster = Cluster(name=event.name, founded_at_ms=event.at_ms)


def apply_cluster_destroyed(draft: Draft, event: ClusterDestroyed) -> None:  # noqa: ARG001
    """Remove everything but the log's own data and the machines' keys."""
    draft.cluster = None
    draft.scheduler = None
    draft.nodes.clear()
    draft.endpoints.clear()
    draft.regions.clear()
    draft.attributes_footprint = 0
    draft.memory_uses.clear()
    draft.quotas.clear()
    draft.region_ids.clear()
    draft.attachments.clear()
    draft.objects.clear()
    draft.caches.clear()
    draft.ranges.clear()
    draft.names.clear()
    draft.name_counts.clear()
    draft.holdings.clear()
    mark_endpoints_changed(draft)
