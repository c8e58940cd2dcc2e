"""Signed requests and blocks with which one member tries to stop the others."""

import asyncio
from contextlib import closing

import httpx
import pytest
from msgspec.structs import replace

from tests.coordinator.test_chain_fuzzing import commit_as_writer, get
from weft.api.client.http import AsyncHttpxHttp
from weft.api.rotation.messages import as_signed, sign
from weft.api.secret import RotationOrder
from weft.coordinator.chain import application
from weft.coordinator.chain.requests import Submitted
from weft.ledger.cometbft import abci
from weft.ledger.core.access import access_of
from weft.model.access import Recipient, Rotation
from weft.model.commands import AdvanceRotation
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import Disconnected
from weft.model.keyring import Phase, secret_id
from weft.model.signing_keys import SEED_BYTES, Domain, SigningKey
from weft.testing import Cluster
from weft.testing.chain_machines import member_key
from weft.testing.coordinator_machine import SECRET


@pytest.fixture
def cluster():
    with closing(Cluster(1, agents=0, members=4)) as made:
        made.start()
        assert made.loop.run_until(lambda: made.host.state and made.host.coordinator.writer.is_leader, 30)
        yield made


def test_rotation_to_the_current_secret_locks_no_member_out(cluster):
    """Every member has confirmed this secret, but would exit because its serial number is below the log's."""
    backend = cluster.host.coordinator.backend
    assert cluster.loop.run_until(lambda: all(one.secret_id for one in backend.marks.members), 30)
    key = SigningKey(member_key(backend.member).secret[:SEED_BYTES], Domain.MACHINE)
    recipients = tuple(Recipient(node_id=None, key=member.key) for member in cluster.chain.chain.members)
    begun = Rotation(serial=7, secret_id=secret_id(SECRET), recipients=recipients, mac="")

    def step(rotation):
        order = sign(RotationOrder(rotation=rotation, key=key.public.hex()), key)
        command = AdvanceRotation(rotation=rotation, key=order.key, signed=as_signed(order))
        return Submitted("attack", False, None, canonical_bytes(command))

    commit_as_writer(cluster, cluster.program("attacker"), (step(begun), step(replace(begun, phase=Phase.PRESENT))))
    access = access_of(cluster.host.state)
    assert (access.rotation, access.serial_min) == (begun, 0)


def test_block_of_many_transactions_is_rejected_unread(cluster, monkeypatch):
    """A block has space for ten million, and a member responds to nothing while it reads them."""
    calls = []

    def count(module, name):
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *arguments: calls.append(name) or function(*arguments))

    count(abci, "_read_varint")
    count(application, "open_request")
    service = abci.AbciService(cluster.host.coordinator.member.application, (), lambda _: None)
    proposal = abci.encode([(abci._Method.PROCESS_PROPOSAL, abci.encode([(1, b"")] * 100_000))])

    class Sink:
        close = staticmethod(lambda: None)

    async def serve():
        reader = asyncio.StreamReader()
        reader.feed_data(abci._varint(len(proposal)) + proposal)
        reader.feed_eof()
        await service.serve(reader, Sink())

    cluster.do(cluster.program("engine"), serve())
    assert service._application._rejected.values[()] == 1
    assert len(calls) < 3_000
    assert "open_request" not in calls


async def test_response_of_another_member_is_read_only_up_to_a_limit():
    async def flood():
        for _ in range(64):
            yield bytes(1 << 20)

    transport = httpx.MockTransport(lambda _: httpx.Response(200, content=flood()))
    http = AsyncHttpxHttp("http://127.0.0.1:1", transport=transport, fails_over=False, is_trusted=False)
    with pytest.raises(Disconnected):
        await http.send(get("/health"), 30)
    await http.close()
