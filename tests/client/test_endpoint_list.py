"""The directory of endpoints applies changes correctly in any order of answers."""

from collections.abc import Generator
from typing import Any

from msgspec import structs

from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.endpoint_list import Directory
from weft.api.endpoints import EndpointInfo, EndpointList


def endpoint_at(port: int) -> EndpointInfo:
    return EndpointInfo(
        transport_type="tcp",
        tcp_addr="127.0.0.1",
        tcp_port=port,
        rdma_qpn=None,
        rdma_lid=None,
        rdma_gid=None,
        rdma_psn=None,
        version=1,
    )


class ScriptedCoordinator(CoordinatorApi):
    """A coordinator that gives one answer, and records the request."""

    def __init__(self, answer: EndpointList) -> None:
        super().__init__()
        self.answer = answer
        self.asked: EndpointList | None = None

    def endpoints(self, timeout_s: float | None = None, *, since: EndpointList | None = None) -> Any:
        self.asked = since
        return self._give()

    def _give(self) -> Generator[Any, Any, EndpointList]:
        yield from ()
        return self.answer


def refresh(directory: Directory, answer: EndpointList) -> tuple[EndpointList | None, dict[str, int | None]]:
    """Refresh the directory. Return the list that the request named, and the ports known afterwards."""
    coordinator = ScriptedCoordinator(answer)
    flow = directory.refresh(coordinator)
    try:
        next(flow)
    except StopIteration as ended:
        return coordinator.asked, {name: one.tcp_port for name, one in ended.value.endpoints.items()}
    raise AssertionError("the flow made a request")


def listed(endpoints: dict[str, int], version: int, **rest: Any) -> EndpointList:
    found = {name: endpoint_at(port) for name, port in endpoints.items()}
    return EndpointList(cluster_name="c", endpoints=found, version=version, source="s", **rest)


def test_changes_are_merged() -> None:
    directory = Directory()
    refresh(directory, listed({"a": 1, "b": 2, "c": 3}, 5))
    asked, known = refresh(directory, listed({"b": 9, "d": 4}, 8, since=5, removed=["c"]))
    assert asked is not None
    assert (asked.version, asked.source) == (5, "s")
    assert known == {"a": 1, "b": 9, "d": 4}


def test_late_answer_is_ignored() -> None:
    directory = Directory()
    refresh(directory, listed({"a": 1}, 5))
    refresh(directory, listed({"a": 3}, 9, since=5))
    assert refresh(directory, listed({"a": 2}, 8, since=5))[1] == {"a": 3}


def test_complete_list_replaces_directory() -> None:
    directory = Directory()
    refresh(directory, listed({"a": 1}, 500))
    assert refresh(directory, listed({"b": 2}, 501))[1] == {"b": 2}
    # Two threads may ask at the same time.
    assert refresh(directory, listed({"a": 1}, 500))[1] == {"b": 2}
    # A coordinator counts anew from each start.
    assert refresh(directory, structs.replace(listed({"c": 3}, 5), source="t"))[1] == {"c": 3}
    # Coordinators of earlier versions send the complete list each time.
    for port in (3, 4):
        assert refresh(directory, EndpointList(cluster_name="c", endpoints={"c": endpoint_at(port)}))[1] == {"c": port}
