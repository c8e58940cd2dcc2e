"""How a transport is chosen from what both nodes registered and what they found when they connected."""

import msgspec
import pytest

from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transport_selection import Proximity, RegisteredEndpoint, choose

ETHERNET = RdmaRecord(queue_pair=12_345, lid=0, gid="fe80::1", packet_sequence=100)
INFINIBAND = RdmaRecord(queue_pair=12_345, lid=7, gid="fe80::2", packet_sequence=100)
FAR = Proximity(same_machine=False, same_user=True, answers_here=True, answers_there=True)
NEAR = Proximity(same_machine=True, same_user=True, answers_here=True, answers_there=True)


def side(name: str, rdma: RdmaRecord | None = None, prefers: str | None = None) -> RegisteredEndpoint:
    preferred = prefers or ("tcp" if rdma is None else "rdma")
    return RegisteredEndpoint(name=name, host="192.168.1.10", port=50_051, rdma=rdma, prefers=preferred, version=1)


BOTH = (side("a", ETHERNET), side("b", ETHERNET))


@pytest.mark.parametrize(
    ("ours", "theirs", "meeting", "transport", "reasons"),
    [
        (*BOTH, NEAR, "ipc", {}),
        (*BOTH, FAR, "rdma", {"ipc": "b runs on another machine, or in a separate container"}),
        (side("a"), BOTH[1], FAR, "tcp", {"rdma": "a registered none"}),
        (BOTH[0], side("b"), FAR, "tcp", {"rdma": "b registered none"}),
        (side("a"), side("b"), FAR, "tcp", {"rdma": "a registered none"}),
        (side("a", ETHERNET, "tcp"), BOTH[1], FAR, "tcp", {"rdma": "a registered tcp after it"}),
        (BOTH[0], side("b", ETHERNET, "tcp"), FAR, "tcp", {"rdma": "b registered tcp after it"}),
        (BOTH[0], side("b", INFINIBAND), FAR, "tcp", {"rdma": "a is on Ethernet and b on InfiniBand"}),
        (side("a", INFINIBAND), side("b", INFINIBAND), FAR, "rdma", {}),
        (*BOTH, msgspec.structs.replace(NEAR, same_user=False), "rdma", {"ipc": "b runs as another user"}),
        (*BOTH, msgspec.structs.replace(NEAR, answers_here=False), "rdma", {"ipc": "a does not accept same-host IPC"}),
        (*BOTH, msgspec.structs.replace(NEAR, answers_there=False), "rdma", {"ipc": "b does not accept same-host IPC"}),
    ],
)
def test_best_common_transport_is_chosen(
    ours: RegisteredEndpoint, theirs: RegisteredEndpoint, meeting: Proximity, transport: str, reasons: dict[str, str]
) -> None:
    choice = choose(ours, theirs, meeting)
    assert choice.transport == transport
    assert reasons.items() <= {one.transport: one.reason for one in choice.rejected}.items()


def test_rejected_transports_have_reasons() -> None:
    choice = choose(side("nodeA", ETHERNET), side("nodeB"), FAR)
    assert choice.reasons[1] == "rdma not used with nodeB: nodeB registered none"
    assert str(choice).startswith("nodeB is reached by tcp; ipc not used with nodeB: nodeB runs on another machine")


def test_failed_transport_is_skipped() -> None:
    choice = choose(*BOTH, FAR, failed={"rdma": "the beacon was not read"})
    assert choice.transport == "tcp"
    assert choice.reasons[1] == "rdma not used with b: the beacon was not read"
    assert choose(*BOTH, NEAR, failed={"ipc": "no"}).transport == "rdma"


@pytest.mark.parametrize(
    ("only", "meeting", "transport"),
    [("tcp", NEAR, "tcp"), ("rdma", NEAR, "rdma"), ("ipc", NEAR, "ipc"), ("ipc", FAR, "tcp"), ("tcpx", NEAR, "tcpx")],
)
def test_restricted_process_falls_back_to_tcp(only: str, meeting: Proximity, transport: str) -> None:
    assert choose(*BOTH, meeting, only=only).transport == transport


def test_tcpx_is_chosen_only_on_request() -> None:
    for meeting in (NEAR, FAR):
        choice = choose(*BOTH, meeting)
        assert choice.transport != "tcpx"
        assert all(one.transport != "tcpx" for one in choice.rejected)


def test_tls_is_mentioned_only_for_tcp() -> None:
    under_tls = [str(choose(*BOTH, meeting, tls=True)) for meeting in (NEAR, FAR)]
    assert under_tls[0] == "b is reached by ipc"
    assert str(choose(*BOTH, FAR, only="tcp", tls=True)).startswith("b is reached by tcp with tls; ")
