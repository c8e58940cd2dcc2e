"""Says which nodes cannot reach each other, why, and which port to open."""

from collections.abc import Mapping, Sequence
from typing import Final

from weft.api.heartbeat import HANDSHAKE_FAILED, UnreachablePeer
from weft.model.ids import NodeId
from weft.model.remedy import MTU_REMEDY

type Failures = Mapping[tuple[NodeId, NodeId], UnreachablePeer]
"""What each node said about each peer that it could not reach."""
_NAMED_MAX: Final = 3
"""Nodes named in a sentence."""
_LARGE_PACKETS: Final = "large packets"
"""In the error of a node whose large probe alone got no answer (`rust/engine/src/calls/rpc.rs`)."""
_HANDSHAKE: Final = "The port is open: compare the secret, the TLS settings and the Weft version of both machines."


def describe(failures: Failures, left_out: frozenset[NodeId], stopped: frozenset[NodeId]) -> dict[NodeId, str]:
    """For each node that others cannot reach, or that was cut off from all others: why, and what to do.

    The `stopped` nodes have sent no heartbeat since they failed to answer, so no firewall is to blame.
    """
    sources: dict[NodeId, list[NodeId]] = {}
    targets: dict[NodeId, list[NodeId]] = {}
    for source, target in failures:
        sources.setdefault(target, []).append(source)
        targets.setdefault(source, []).append(target)
    troubles: dict[NodeId, str] = {}
    for node_id in sources.keys() | (targets.keys() & left_out):
        effect = f", so nothing new is placed on {node_id}" if node_id in left_out else ""
        if node_id in sources:
            failure = failures[sources[node_id][0], node_id]
            troubles[node_id] = (
                f"{_named(sources[node_id])} cannot reach {node_id} at {failure.address} ({failure.error}){effect}. "
                + _remedy(node_id, failure.error, is_stopped=node_id in stopped)
            )
        else:
            failure = failures[node_id, targets[node_id][0]]
            remedy = _other_remedy(failure.error) or "Check the firewalls between them."
            if stopped.issuperset(targets[node_id]):
                remedy = "They have stopped sending heartbeats too."
            troubles[node_id] = f"{node_id} cannot reach {_named(targets[node_id])} ({failure.error}){effect}. {remedy}"
    return troubles


def drops_large_packets(error: str) -> bool:
    """Whether an error shows a wrong MTU. That also stops large heartbeats, although the node is running."""
    return _LARGE_PACKETS in error


def _remedy(node_id: NodeId, error: str, *, is_stopped: bool) -> str:
    if is_stopped and not drops_large_packets(error):
        return "It has stopped sending heartbeats too: check that the machine is on, and run `weft up` there."
    return _other_remedy(error) or (
        f"Open this port in the firewall of {node_id}, or run `weft up --host ADDRESS` there with an address that "
        "others can reach."
    )


def _other_remedy(error: str) -> str | None:
    """The remedy for an error that shows that the port is open."""
    if drops_large_packets(error):
        return MTU_REMEDY
    return _HANDSHAKE if error.startswith(HANDSHAKE_FAILED) else None


def _named(node_ids: Sequence[NodeId]) -> str:
    """Some names as part of a sentence."""
    if len(node_ids) > _NAMED_MAX:
        return f"{', '.join(node_ids[:_NAMED_MAX])} and {len(node_ids) - _NAMED_MAX} more"
    return " and ".join(filter(None, (", ".join(node_ids[:-1]), node_ids[-1])))
