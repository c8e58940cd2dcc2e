"""The transport to each lender of a mapped region, and its changes."""

import pytest

from weft.client.regions import region_transports as module
from weft.client.regions.region_transports import LenderTransports
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transport_selection import RegisteredEndpoint

DEVICE = RdmaRecord(queue_pair=7, lid=0, gid="fe80::1", packet_sequence=3)


def lender(rdma: RdmaRecord | None = None, prefers: str = "tcp") -> dict[str, RegisteredEndpoint]:
    return {"a": RegisteredEndpoint(name="a", host="10.0.0.1", port=50051, rdma=rdma, prefers=prefers)}


@pytest.fixture
def with_device(monkeypatch: pytest.MonkeyPatch) -> None:
    ours = RegisteredEndpoint(name="us", host="", port=0, rdma=DEVICE, prefers="rdma")
    monkeypatch.setattr(module, "client_record", lambda name, only: ours)


def test_rdma_needs_local_device() -> None:
    assert LenderTransports("r", "us", only=None).lenders(lender(DEVICE, "rdma")) == [("a", "10.0.0.1", 50051, None)]


@pytest.mark.usefixtures("with_device")
@pytest.mark.parametrize(
    ("record", "by_rdma"),
    [
        (lender(DEVICE, "rdma"), DEVICE),
        (lender(DEVICE, "tcp"), None),
        (lender(), None),
    ],
)
def test_rdma_is_used_while_lender_prefers_it(
    record: dict[str, RegisteredEndpoint], by_rdma: RdmaRecord | None
) -> None:
    assert LenderTransports("r", "us", only=None).lenders(record) == [("a", "10.0.0.1", 50051, by_rdma)]
    assert LenderTransports("r", "us", only="tcp").lenders(record) == [("a", "10.0.0.1", 50051, None)]


@pytest.mark.usefixtures("with_device")
def test_transport_is_logged_when_it_changes() -> None:
    log: list[str] = []
    transports = LenderTransports("r", "us", only=None, log=log.append)
    for record in (lender(), lender(), lender(DEVICE, "rdma"), lender(DEVICE, "rdma")):
        transports.log_changes(record, {"a", "not registered"})
    transports.is_mapped = lambda name: name == "a"
    transports.log_changes(lender(DEVICE, "rdma"), {"a"})
    not_near = "ipc not used with a: its memory cannot be mapped on this machine"
    assert log == [
        f"region r: a is reached by tcp; {not_near}; rdma not used with a: a registered none",
        f"region r: a is reached by rdma; {not_near}",
        "region r: a is reached by ipc",
    ]
