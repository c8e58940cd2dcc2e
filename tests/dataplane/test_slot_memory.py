"""Staging slots of a node, each lent to one peer at a time."""

from collections.abc import Iterator

import pytest

from weft.dataplane.endpoint import Advert, Endpoint, Peer
from weft.dataplane.lender import Lender
from weft.model.errors import ExtentLost, ReadOnly

CLUSTER_ID = b"a test's id 0016"
SECRET = b"a test's secret"


@pytest.fixture
def lender() -> Iterator[Lender]:
    with Lender.listen(
        host="127.0.0.1",
        port_first=0,
        port_last=0,
        cluster_id=CLUSTER_ID,
        secret=SECRET,
        name="node",
        incarnation=7,
    ) as listening:
        yield listening


def caller(transport: str | None = None) -> Endpoint:
    return Endpoint.caller(secret=SECRET, name="caller", cluster_id=CLUSTER_ID, transport=transport)


def peer_of(endpoint: Endpoint, lender: Lender) -> Peer:
    return endpoint.connect(("127.0.0.1", lender.port))


@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_slot_is_written_and_read_by_peer(lender: Lender, transport: str) -> None:
    slots = lender.slots()
    slots.back("one", 8192)
    with caller(transport) as endpoint, peer_of(endpoint, lender) as peer:
        advert = Advert(slots.lend("one", write=True, lasts_ms=10_000))
        peer.write_now(advert, b"hello")
        into = bytearray(5)
        slots.read("one", into)
        assert into == b"hello"
        slots.write("one", b"world")
        peer.read_now(advert, into)
        assert into == b"world"
        assert peer.transport == transport


@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_reused_slot_rejects_previous_grant(lender: Lender, transport: str) -> None:
    slots = lender.slots()
    slots.back("one", 8192)
    with caller(transport) as endpoint, peer_of(endpoint, lender) as peer:
        before = Advert(slots.lend("one", write=True, lasts_ms=10_000))
        peer.write_now(before, b"mine")
        after = Advert(slots.lend("one", write=False, lasts_ms=10_000))
        with pytest.raises(ExtentLost):
            peer.read_now(before, bytearray(4))
        assert peer.read_now(after, bytearray(4)) == 4
        with pytest.raises(ReadOnly):
            peer.write_now(after, b"not")
