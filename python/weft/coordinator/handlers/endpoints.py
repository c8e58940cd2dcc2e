"""The HTTP handlers for endpoints: register one, show one node's, list all or only those changed since a version.

Every node of a cluster asks for the list, and asks again whenever it changes. So each endpoint is encoded once per
change, and a node that names the version it has receives only the later changes. What if this process does not know
that version, because it started later? Then the answer is the whole list.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile
from typing import Final, cast

import msgspec

from weft.api.endpoints import EndpointInfo, EndpointList, EndpointRegisteredBody, endpoint_to_body, endpoint_to_command
from weft.api.server import Call, Content
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.endpoint import existing_endpoint
from weft.ledger.core.state import Draft, State
from weft.model.events import Event
from weft.model.ids import Generation, NodeId, format_node_id, parse_node_id

ENDPOINTS_GONE_MAX: Final = 4_096
"""Removed endpoints remembered for nodes that ask for changes. A node that asks later gets the whole list."""


class EndpointHandlers:
    """Handles requests for the addresses at which nodes are reached."""

    def __init__(self, writer: Writer, source: str) -> None:
        """`source` identifies this process, since each process counts its own versions."""
        self._writer = writer
        self._source = source
        self._encode = msgspec.json.Encoder().encode
        self._known: dict[NodeId, msgspec.Raw] = {}
        """The JSON of every endpoint."""
        self._changed: dict[NodeId, Generation] = {}
        """The version at which each endpoint last changed, the latest last."""
        self._gone: dict[NodeId, Generation] = {}
        """The version at which each removed endpoint was removed, the latest last."""
        self._since = Generation(0)
        """Every change after this version is known."""
        self._all = msgspec.Raw(b"{}")
        self._all_version = Generation(-1)

    @property
    def encoded(self) -> Mapping[NodeId, msgspec.Raw]:
        """The JSON of every endpoint. After `initialize`, it changes in place."""
        return self._known

    def initialize(self, state: State) -> None:
        """Start from the replayed state."""
        self._since = state.marks.endpoints_generation
        self._known = {one.node_id: self._encoded(one.node_id) for one in state.endpoints.values()}

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Note which endpoints a batch changed."""
        for node_id in draft.endpoints.changed:
            is_there = node_id in draft.endpoints
            changed, other = (self._changed, self._gone) if is_there else (self._gone, self._changed)
            other.pop(node_id, None)
            # Taken out first, so that the table stays in order of change.
            changed.pop(node_id, None)
            changed[node_id] = draft.endpoints_generation
            if is_there:
                self._known[node_id] = self._encoded(node_id)
            else:
                self._known.pop(node_id, None)
        while len(self._gone) > ENDPOINTS_GONE_MAX:
            forgotten = next(iter(self._gone))
            self._since = self._gone.pop(forgotten)

    async def register_endpoint(self, call: Call) -> EndpointRegisteredBody:
        """POST /nodes/{node_id}/endpoint."""
        node_id = parse_node_id(call.path["node_id"])
        command = endpoint_to_command(node_id, call.body)
        await self._writer.submit(command, call.cause)
        return EndpointRegisteredBody(node_id=format_node_id(node_id), transport_type=call.body.transport_type)

    async def show_endpoint(self, call: Call) -> EndpointInfo:
        """GET /nodes/{node_id}/endpoint."""
        return endpoint_to_body(existing_endpoint(self._writer.state, parse_node_id(call.path["node_id"])))

    async def list_endpoints(self, call: Call) -> Content:
        """GET /endpoints."""
        state, since, source = self._writer.state, call.query.since, call.query.source
        cluster, version = existing_cluster(state), state.marks.endpoints_generation
        if since is not None and source == self._source and self._since <= since <= version:
            changed = {node_id: self._known[node_id] for node_id in _later_than(self._changed, since)}
            removed = sorted(_later_than(self._gone, since))
            return self._format(cluster.name, self._listed(changed), since=since, removed=removed)
        if self._all_version != version:
            self._all, self._all_version = self._listed(self._known), version
        return self._format(cluster.name, self._all, is_versioned=since is not None)

    def _encoded(self, node_id: NodeId) -> msgspec.Raw:
        endpoint = self._writer.state.endpoints.get(node_id)
        assert endpoint is not None, "only existing endpoints are encoded"
        return msgspec.Raw(self._encode(endpoint_to_body(endpoint)))

    def _listed(self, endpoints: Mapping[NodeId, msgspec.Raw]) -> msgspec.Raw:
        return msgspec.Raw(self._encode(dict(sorted(endpoints.items()))))

    def _format(
        self,
        cluster_name: str,
        endpoints: msgspec.Raw,
        *,
        is_versioned: bool = True,
        since: int = 0,
        removed: Sequence[NodeId] = (),
    ) -> Content:
        """The response body, made from endpoints that are already encoded."""
        body = EndpointList(
            cluster_name=cluster_name,
            endpoints=cast("dict[str, EndpointInfo]", endpoints),
            version=self._writer.state.marks.endpoints_generation if is_versioned else 0,
            source=self._source if is_versioned else "",
            since=since,
            removed=list(removed),
        )
        return Content(self._encode(body))


def _later_than(changed: dict[NodeId, Generation], since: int) -> Iterable[NodeId]:
    """The ids that changed after version `since`, the latest first."""
    return takewhile(lambda node_id: changed[node_id] > since, reversed(changed))
