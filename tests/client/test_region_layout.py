"""An attachment's view of its region's layout."""

import os
import signal
import threading
from types import SimpleNamespace
from typing import Any

import msgspec

from tests.client.fakes import region_body
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.regions import FaultsBody, FaultsTaken, RegionInfo
from weft.client.regions.region_layout import LayoutFollower

DEADLINE_S = 10


class WaitingSession:
    """A session whose requests take until the test ends them."""

    def __init__(self) -> None:
        self.coordinator = CoordinatorApi()
        self.asked = threading.Event()
        self.answered = threading.Event()

    def ask(self, flow: Any) -> Any:
        self.asked.set()
        self.answered.wait(DEADLINE_S)
        return FaultsTaken(layout_generation=1)


def test_forked_child_follows_layout_while_parent_reports() -> None:
    session: Any = WaitingSession()
    memory: Any = SimpleNamespace(is_settled=True, reads=list, take_refusing=list)
    region = msgspec.convert(region_body(), RegionInfo)
    follower = LayoutFollower(session, "attachment", region, transports=None)  # type: ignore[arg-type]
    report = threading.Thread(target=follower.report, args=(memory, FaultsBody()))
    report.start()
    assert session.asked.wait(DEADLINE_S)

    child = os.fork()
    if child == 0:
        signal.alarm(DEADLINE_S)
        follower.drop_refusing_lenders(memory)
        os._exit(0)

    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    session.answered.set()
    report.join(DEADLINE_S)


class ChangedRegion:
    """A session with the coordinator of a region whose layout has changed."""

    def __init__(self, region: RegionInfo) -> None:
        self.coordinator = self
        self.refusals: list[list[str]] = []
        self._region = region

    def ask(self, answer: Any) -> Any:
        return answer

    def region(self, name: str) -> RegionInfo:
        return self._region

    def tell_refusals(self, name: str, attachment_id: str, node_ids: list[str]) -> RegionInfo:
        self.refusals.append(node_ids)
        return self._region

    def endpoint_records(self) -> dict[str, Any]:
        return {}


def region_on(generation: int, *holders: str) -> RegionInfo:
    """Return a region with an extent for each word, whose letters are the nodes that hold it."""
    extents = [
        {"index": index, "stripes": 1, "replicas": [{"node_id": node, "incarnation": "ff"} for node in nodes]}
        for index, nodes in enumerate(holders)
    ]
    band = {"first_stripe": 0, "stripes": len(extents), "extents": extents}
    layout = {"generation": generation, "stripe_bytes": 2 << 20, "bands": [band]}
    return msgspec.convert(region_body(layout=layout, replicas=2), RegionInfo)


def test_lender_that_gave_up_one_extent_keeps_the_others() -> None:
    session: Any = ChangedRegion(region_on(2, "ac", "ab"))
    refusing: list[str] = ["b"]

    def take_refusing() -> list[str]:
        return [refusing.pop()] if refusing else []

    memory: Any = SimpleNamespace(take_refusing=take_refusing, set_layout=lambda *layout: None)
    follower = LayoutFollower(session, "attachment", region_on(1, "ab", "ab"), SimpleNamespace(lenders=list))  # type: ignore[arg-type]
    assert follower.drop_refusing_lenders(memory)
    assert (session.refusals, follower.generation) == ([], 2)

    refusing.append("b")
    assert not follower.drop_refusing_lenders(memory)
    assert session.refusals == [["b"]]
