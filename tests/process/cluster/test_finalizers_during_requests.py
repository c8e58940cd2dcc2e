"""The garbage collector runs finalizers anywhere, also while their thread holds a connection, or the lock of a pool."""

import sys
import threading

import pytest

import weft
from tests.process.conftest import DEADLINE_S, MIB
from weft.api.client.client import Client

pytestmark = pytest.mark.process


def finishes_if_interrupted(call, interruption):
    """Run `interruption` inside `call`, at a point where it holds a connection, or httpcore that lock."""
    steps = []

    def interrupt(frame, event, _):
        if event == "call" and frame.f_code.co_name in ("_exchange", "_assign_requests_to_connections") and not steps:
            interruption()
            steps.append("interrupted")

    def run():
        sys.setprofile(interrupt)
        call()
        steps.append("returned")

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(DEADLINE_S)
    return steps == ["interrupted", "returned"]


def test_collected_attachment_is_flushed_and_released(pool):
    region = pool.cluster.region("r", size=MIB)
    # Closing a deadlocked cluster would hang, so the shared one is not used.
    cluster = weft.connect(pool.url, secret=pool.secret)
    arrays = [cluster.region("r").attach("exclusive").numpy()]
    arrays[0][0] = 9
    assert finishes_if_interrupted(cluster.regions, arrays.clear)
    assert region.refresh().info.attachments == []
    cluster.close()
    with region.attach("exclusive") as again:
        assert again.read(0, 1) == b"\x09"


def test_cluster_can_be_closed_during_a_request(pool):
    cluster = weft.connect(pool.url, secret=pool.secret)
    assert finishes_if_interrupted(cluster.regions, cluster.close)


@pytest.mark.parametrize("inner", ["request", "open stream", "close stream", "close client"])
@pytest.mark.parametrize("outer", ["request", "open stream", "close stream"])
def test_any_use_of_a_client_can_interrupt_any_other(pool, outer, inner):
    client = Client(pool.url)
    streams = [client.events(), client.events()]
    assert next(streams[0]) == next(streams[1])
    uses = {
        "request": lambda: client.call("list_regions"),
        "open stream": lambda: next(client.events()),
        "close stream": lambda: streams.pop().close(),
        "close client": client.close,
    }
    assert finishes_if_interrupted(uses[outer], uses[inner])
    client.close()
