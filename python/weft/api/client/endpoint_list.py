"""Keeps the list of endpoint records up to date by fetching only changes."""

import threading

from msgspec import structs

from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import Flow
from weft.api.endpoints import EndpointList


class Directory:
    """The last list of endpoints with its version. Threads may share it.

    An answer that arrives after a newer one is ignored.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._listed = EndpointList(cluster_name="", endpoints={})

    def refresh(self, coordinator: CoordinatorApi) -> Flow[EndpointList]:
        """Fetch the changes and return the complete current list."""
        return self._take_in((yield from coordinator.endpoints(since=self._listed)))

    def _take_in(self, answer: EndpointList) -> EndpointList:
        with self._lock:
            known = self._listed
            is_late = answer.source == known.source and answer.version < known.version
            if not answer.since and not is_late:
                self._listed = answer
            elif answer.since and answer.source == known.source and answer.version > known.version:
                endpoints = known.endpoints | answer.endpoints
                for node_id in answer.removed:
                    endpoints.pop(node_id, None)
                self._listed = structs.replace(answer, endpoints=endpoints, since=0, removed=[])
            return self._listed
