"""The routes for receipts, as a client uses them, and verification without Weft's own code."""

import hashlib
import struct
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from nacl.signing import VerifyKey

from tests.api.test_availability_api import COMMITMENT, HELLO, with_layers
from tests.api_client import ApiClient
from tests.coordinator.committees import Committees
from tests.core.test_receipts import committee
from weft.api.overview import ReceiptsOverview
from weft.client import AsyncClient
from weft.coordinator.handlers.receipts import OVERVIEW_RECEIPTS_MAX
from weft.coordinator.writer.writer import internal_cause
from weft.model.errors import ReceiptNotFound
from weft.model.receipt_file import CommitteeRecord, SignedReceipt
from weft.testing.network import SimulatedHttp


def run_with_committee(scenario: Callable[[AsyncClient], Awaitable[Any]]) -> Any:
    """Run a scenario with a client of the first of four coordinators, and return its result."""
    cluster = Committees(4)
    try:
        cluster.start()
        process = cluster.hosts["c2"].process
        assert process is not None
        http = SimulatedHttp(cluster.network, process, "c1")
        return cluster.run(scenario(AsyncClient(http=http, clock=process.clock, chance=process.rng, token="")), "c2")
    finally:
        cluster.close()


def length(value: int) -> bytes:
    return struct.pack("<Q", value)


def text(value: str) -> bytes:
    return length(len(value.encode())) + value.encode()


def committee_digest(record: CommitteeRecord) -> bytes:
    """Compute the digest as docs/reference/receipts.md specifies it."""
    data = b"weft committee/1\0" + bytes.fromhex(record.log_id) + length(record.epoch) + length(record.threshold)
    data += bytes.fromhex(record.group_key) + length(len(record.members))
    data += b"".join(bytes.fromhex(member.public_key) + text(member.address) for member in record.members)
    return hashlib.sha3_256(data).digest()


def test_receipt_of_placement_can_be_verified_independently() -> None:
    async def scenario(client: AsyncClient) -> SignedReceipt:
        for name in ("n1", "n2"):
            await client.register_storage_node(id=name, zone=name, addr=f"{name}:1", capacity_gb=1)
        wanted = await client.request_receipt(workload="some work", rf=2)
        assert sorted(wanted.nodes) == ["n1", "n2"]
        again = await client.request_receipt(workload="some work", rf=2)
        assert (wanted.number, again.number) == (1, 1)
        receipt = await client.show_receipt(workload="some work", wait_ms=5_000)
        listed = await client.list_receipts()
        assert [(line.number, line.nodes, line.epoch) for line in listed.receipts] == [(1, wanted.nodes, 1)]
        shown = await client.show_committee()
        assert sorted(member.state for member in shown.members) == ["connected", "connected", "connected", "self"]
        with pytest.raises(ReceiptNotFound):
            await client.show_receipt(workload="another")
        return receipt

    receipt = run_with_committee(scenario)
    signers = receipt.committees[0]
    leaf = bytes.fromhex(receipt.workload_id + receipt.blob_hash) + length(len(receipt.nodes))
    leaf += b"".join(map(text, receipt.nodes)) + length(receipt.at_ms) + length(receipt.number) + length(receipt.epoch)
    assert (receipt.first, receipt.count, receipt.path) == (1, 1, [])
    root = hashlib.sha3_256(b"\0" + leaf).digest()
    message = b"weft receipts/1\0" + bytes.fromhex(signers.log_id) + committee_digest(signers)
    message += length(receipt.epoch) + length(receipt.first) + length(receipt.count) + root
    message += length(receipt.signed_at_ms) + bytes([len(receipt.signers), *receipt.signers])
    VerifyKey(bytes.fromhex(signers.group_key)).verify(message, bytes.fromhex(receipt.signature))


def test_overview_shows_committee_and_newest_receipts() -> None:
    async def scenario(client: AsyncClient) -> ReceiptsOverview:
        await client.register_storage_node(id="n1", zone="z", addr="n1:1", capacity_gb=1)
        for number in range(OVERVIEW_RECEIPTS_MAX + 2):
            await client.request_receipt(workload=f"work {number}", rf=1)
        await client.show_receipt(workload=f"work {number}", wait_ms=5_000)
        found: ReceiptsOverview = (await client.show_overview()).receipts
        assert found.committee == await client.show_committee()
        return found

    found, count = run_with_committee(scenario), OVERVIEW_RECEIPTS_MAX + 2
    assert (found.requested, found.signed) == (count, count)
    assert [receipt.number for receipt in found.newest] == list(range(3, count + 1))


async def test_without_peers_there_is_no_committee(client: ApiClient) -> None:
    await client("POST", "/register", {"id": "n", "zone": "a", "addr": "n:1", "capacity_gb": 1})
    for method, path, body in [
        ("GET", "/committee", None),
        ("POST", "/committee", {}),
        ("POST", "/receipts", {"workload": "w"}),
        ("POST", "/peer/message", {"envelope": ""}),
    ]:
        answer = await client(method, path, body)
        assert (answer.status_code, answer.json()["code"]) == (404, "COMMITTEE_NOT_FOUND"), path
    assert (await client.ok("GET", "/receipts"))["receipts"] == []
    assert "receipts" not in await client.ok("GET", "/overview")


async def test_posted_blob_can_have_receipt() -> None:
    async with with_layers() as setup:
        refused = await setup.client("POST", "/da/post", {"data_hex": HELLO, "receipt": True})
        assert refused.json()["code"] == "COMMITTEE_NOT_FOUND"
        writer = setup.client.coordinator.writer
        await writer.submit(committee(writer.state), internal_cause("test"))
        posted = await setup.client.ok("POST", "/da/post", {"data_hex": HELLO, "receipt": True})
        assert (posted["commitment"], posted["receipt_number"]) == (COMMITMENT, 1)
        listed = await setup.client.ok("GET", "/receipts")
        assert [(line["workload_id"], line["nodes"]) for line in listed["receipts"]] == [(COMMITMENT, ["primary"])]
        pending = await setup.client("GET", f"/receipts/{COMMITMENT}")
        assert (pending.status_code, pending.json()["code"]) == (409, "RECEIPT_PENDING")
