"""RDMA settings on machines without a device; `make test-rdma` tests with one."""

import subprocess
import sys

import pytest

from weft.dataplane.lender import Lender
from weft.dataplane.rdma import prepare_rdma, report_rdma
from weft.model.errors import NotSupported


def test_disabled_rdma_is_not_searched() -> None:
    assert prepare_rdma("off").device is None


def test_missing_device_is_explained() -> None:
    state = prepare_rdma()
    if state.device is not None:
        pytest.skip(f"this machine has {state.device}")
    assert "RDMA" in state.reason
    assert report_rdma() is None


def test_named_missing_device_is_error() -> None:
    if prepare_rdma().device is not None:
        pytest.skip("this machine has a device")
    with pytest.raises(NotSupported, match="RDMA"):
        prepare_rdma("none_of_that_name")


def test_lender_without_rdma_publishes_nothing() -> None:
    if prepare_rdma().device is not None:
        pytest.skip("this machine has a device")
    lender = Lender.listen(
        host="127.0.0.1", port_first=0, port_last=0, cluster_id=bytes(16), secret=b"s", name="a", incarnation=1
    )
    try:
        assert lender.lend_rdma() is None
    finally:
        lender.close()


LOOKING_AND_CONNECTING = """
import threading
from weft.dataplane.rdma import prepare_rdma
from weft.dataplane.endpoint import Endpoint

def work():
    for _ in range(50):
        prepare_rdma()
        Endpoint.caller(secret=b"s", name="n", cluster_id=bytes(16)).close()

threads = [threading.Thread(target=work) for _ in range(4)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
"""


def test_device_search_and_endpoints_do_not_deadlock() -> None:
    # In a process of its own, because a deadlocked interpreter cannot end itself.
    subprocess.run([sys.executable, "-c", LOOKING_AND_CONNECTING], timeout=30, check=True)
