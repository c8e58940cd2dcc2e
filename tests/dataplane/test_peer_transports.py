"""The connections of one endpoint: the choice of transport, the count of traffic, and reconnections."""

from collections.abc import Iterator

import msgspec
import pytest

from harness.gpu.driver import Driver, GpuArray
from weft.dataplane.endpoint import Endpoint, Peer
from weft.dataplane.peer_transports import PeerTransports
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.model.errors import EndpointNotFound, Unreachable

SECRET = b"the secret of these tests"
SIZE = 1 << 20


def registered(endpoint: Endpoint, name: str | None = None) -> RegisteredEndpoint:
    host, port = endpoint.address
    return RegisteredEndpoint(name=name or endpoint.name, host=host, port=port, version=1)


class Nodes:
    """An owner of memory, and another endpoint with connections to it."""

    def __init__(self, transport: str | None = None) -> None:
        self.owner = Endpoint.listen(secret=SECRET, name="owner", transport=transport)
        self.other = Endpoint.listen(secret=SECRET, name="other", transport=transport)
        self.log: list[str] = []
        own = registered(self.other)
        self.transports = PeerTransports(self.other, own, only=transport, log=self.log.append)
        self.records = {"owner": registered(self.owner), "other": own}
        self.transports.learn(self.records)
        self.memory = bytearray(SIZE)
        self.advert = self.owner.register(self.memory).advertise()

    def change_record(self, name: str, **changes: object) -> None:
        record = self.records[name]
        self.records[name] = msgspec.structs.replace(record, version=record.version + 1, **changes)
        self.transports.learn(dict(self.records))
        self.transports.maintain()


@pytest.fixture
def nodes() -> Iterator[Nodes]:
    made = Nodes()
    yield made
    made.other.close()
    made.owner.close()


@pytest.fixture
def remote() -> Iterator[Nodes]:
    made = Nodes("tcp")
    yield made
    made.other.close()
    made.owner.close()


def test_peer_is_connected_once_by_best_transport(nodes: Nodes) -> None:
    peer = nodes.transports.peer("owner")
    assert peer.transport == "ipc"
    assert nodes.transports.peer("owner") is peer
    assert [line.split(" (")[0] for line in nodes.log] == ["owner is reached by ipc"]


def test_traffic_is_counted_per_transport(nodes: Nodes) -> None:
    for _ in range(2):
        with nodes.transports.connect("owner") as peer:
            assert peer.read_now(nodes.advert, bytearray(SIZE)) == SIZE
    [report] = nodes.transports.reports()
    assert (report.name, report.transport, report.moved_bytes) == ("owner", "ipc", {"ipc": 2 * SIZE})
    assert report.distance is not None
    assert len(nodes.log) == 1, "the transport is logged for each connection"


def test_unchanged_transport_is_logged_once(remote: Nodes) -> None:
    peer = remote.transports.peer("owner")
    device = RdmaRecord(queue_pair=1, lid=0, gid="fe80::1", packet_sequence=1)
    remote.change_record("owner", rdma=device, prefers="rdma")
    remote.change_record("other", rdma=device, prefers="rdma")
    remote.change_record("owner", prefers="tcp")
    remote.transports.maintain()
    assert peer.transport == "tcp"
    # WEFT_TRANSPORT restricts the choice to TCP, which stays the reason.
    assert len(remote.log) == 1
    assert all("restricts this process to tcp" in reason for reason in remote.transports.reports()[0].reasons)


def test_unusable_rdma_device_is_skipped_with_reason(nodes: Nodes) -> None:
    nodes.transports = PeerTransports(
        nodes.other, nodes.records["other"], unusable={"ipc": "it is not wanted here"}, log=nodes.log.append
    )
    device = RdmaRecord(queue_pair=1, lid=0, gid="fe80::1", packet_sequence=1)
    nodes.transports.learn(nodes.records)
    peer = nodes.transports.peer("owner")
    nodes.change_record("owner", rdma=device, prefers="rdma")
    nodes.change_record("other", rdma=device, prefers="rdma")
    assert peer.transport == "tcp"
    assert nodes.log[-1].startswith(
        "owner is reached by tcp; ipc not used with owner: it is not wanted here; "
        "rdma not used with owner: this endpoint uses no RDMA device"
    )
    assert peer.read_now(nodes.advert, bytearray(SIZE)) == SIZE


def test_transport_that_failed_at_once_is_tried_again(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    def time_out(*_: object, **__: object) -> None:
        raise Unreachable("the peer was too busy")

    monkeypatch.setattr("weft.dataplane.peer_transports._PAUSE_FIRST_S", 0.0)
    with monkeypatch.context() as busy:
        busy.setattr(Peer, "switch_transport", time_out)
        peer = nodes.transports.peer("owner")
        nodes.transports.maintain()
    assert (peer.transport, len(nodes.log)) == ("tcp", 1)
    nodes.transports.maintain()
    assert peer.transport == "ipc"


def test_restarted_peer_is_connected_again(nodes: Nodes) -> None:
    peer = nodes.transports.peer("owner")
    nodes.owner.close()
    nodes.owner = Endpoint.listen(secret=SECRET, name="owner")
    host, port = nodes.owner.address
    nodes.change_record("owner", host=host, port=port)
    assert peer.is_closed
    again = nodes.transports.peer("owner")
    assert again.incarnation == nodes.owner.incarnation != peer.incarnation


def test_restarted_peer_at_same_address_is_noticed(nodes: Nodes) -> None:
    peer, (_, port) = nodes.transports.peer("owner"), nodes.owner.address
    nodes.owner.close()
    nodes.owner = Endpoint.listen(secret=SECRET, name="owner", port=port)
    nodes.change_record("owner")
    assert peer.is_closed
    assert nodes.transports.peer("owner").incarnation == nodes.owner.incarnation


def test_unknown_or_wrong_peer_is_refused(nodes: Nodes) -> None:
    with pytest.raises(EndpointNotFound):
        nodes.transports.peer("missing")
    nodes.transports.learn({**nodes.records, "third": registered(nodes.owner, "third")})
    with pytest.raises(Unreachable, match="owner responded at the address registered for third"):
        nodes.transports.peer("third")


def test_unregistered_peer_can_be_connected(nodes: Nodes) -> None:
    record = nodes.records["owner"]
    nodes.transports.learn({"other": nodes.records["other"]})
    for _ in range(2):
        with nodes.transports.connect_unregistered(record) as peer:
            assert peer.transport == "ipc"
            assert peer.read_now(nodes.advert, bytearray(SIZE)) == SIZE
    assert nodes.log == [f"owner is reached by ipc ({record.host}:{record.port}), before its record is known"]
    with pytest.raises(Unreachable, match="owner responded at the address registered for third"):
        nodes.transports.connect_unregistered(msgspec.structs.replace(record, name="third"))


def test_gpu_data_path_is_reported_once(driver: Driver, nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level("INFO", "weft.dataplane.gpu_memory"):
        for _ in range(2):
            nodes.transports.peer("owner").notify(b"weights", GpuArray(driver, b"content")).wait()
    [note] = nodes.transports.reports()[0].reasons
    assert note.startswith("GPU 0 (")
    assert "through pinned memory: its driver does not support GPUDirect" in note
    assert caplog.messages == [note]
