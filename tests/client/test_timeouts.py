"""`timeout=` and `ttl=` reach the engine as seconds."""

import time

import pytest

import weft
from harness.waiting import wait_until
from weft.errors import BadArgument, Busy, WeftError


@pytest.fixture
def connected():
    with weft.Endpoint(secret="tests") as owner, weft.Endpoint(secret="tests") as other:
        yield owner, other.connect(owner.metadata, timeout=30)


def test_timeout_is_seconds(connected):
    owner, peer = connected
    assert owner.accept(timeout=30) is not None
    transfer = peer.recv(bytearray(8), timeout=60)
    began_s = time.monotonic()
    with pytest.raises(Busy):
        transfer.wait(timeout=0.1)
    assert owner.accept(timeout=0.1) is None
    assert owner.notifications(timeout=0.1) == []
    assert time.monotonic() - began_s >= 0.29
    transfer.cancel()


def test_blocking_calls_check_their_timeout(connected):
    owner, peer = connected
    with owner.register(bytearray(b"weft")) as memory:
        advert, into = memory.advertise(ttl=600), bytearray(4)
        assert peer.read_now(advert, into, timeout=30) == peer.readv_now([(advert, 0, into)], timeout=30) == 4
        assert into == b"weft"
        for wrong in ({"timeout": -1}, {"timeout": "1"}, {"timeout": 1e300}):
            for call in (peer.write_now, peer.write):
                with pytest.raises(BadArgument, match=r"^timeout "):
                    call(advert, into, **wrong)


def test_advert_expires_after_its_ttl(connected):
    owner, peer = connected

    def is_refused():
        try:
            peer.write_now(advert, b"weft")
        except WeftError:
            return True
        return False

    with owner.register(bytearray(4)) as memory:
        advert = memory.advertise(ttl=0.05)
        wait_until(is_refused)
