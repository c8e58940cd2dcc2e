"""What peers, coordinators and engines send, and what journals store."""

import asyncio
from functools import partial
from types import SimpleNamespace

import msgspec

from tests.api_client import FakeLender, running_coordinator
from tests.fuzz.running import Parser
from weft._native import wire_vectors
from weft.api.client.call import ApiCall, parse, refusal
from weft.api.client.event_stream import EventStream
from weft.api.client.interfaces import Response
from weft.api.regions import RegionInfo
from weft.client.transfers import uccl_item
from weft.client.transfers.uccl_descriptors import XferDesc, deserialize, serialize
from weft.coordinator.committee.messages import Post
from weft.coordinator.committee.peers import _parse_answer
from weft.dataplane import object_messages
from weft.dataplane.endpoint_metadata import Metadata
from weft.frontends.guest import firecracker_message
from weft.ledger.availability.blob_parts import PartAssembler
from weft.ledger.core.snapshot import describe, parse_snapshot, snapshot_bytes
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.envelope import Kind, unwrap, wrap
from weft.ledger.journal.snapshot_store import wrap_pieces
from weft.model.batch import unseal
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.interfaces import Answer

_PUBLISHER = SigningKey(bytes(32), Domain.PUBLISHER)


def parsers() -> list[Parser]:
    offer = object_messages.Offer(object_hash="ab" * 32, size_bytes=1, errand=2)
    granted = object_messages.Granted(transfer_id=1, size_bytes=2, slot="a", advert=b"b")
    put = object_messages.Put(object_hash="ab" * 32, content=b"a")
    read = object_messages.Read(object_hash="ab" * 32, offset=0, size_bytes=1)
    part = object_messages.Part(object_bytes=1, content=b"a", digests=bytes(32))
    post = Post(SigningKey(bytes(32), Domain.PEER), b"secret")
    envelope = wrap(_PUBLISHER, bytes(16), Kind.BLOB, 1, b"payload")
    return [
        Parser("object request", object_messages.decode_request, list(map(object_messages.encode, (offer, put, read)))),
        Parser("object answer", object_messages.decode_answer, list(map(object_messages.encode, (granted, part)))),
        Parser("metadata", Metadata.decode, [Metadata(host="::1", port=1, device="mlx5").encode(), b"\1\2\3\4\0\1\1a"]),
        Parser("descriptors", deserialize, [serialize([XferDesc(addr=1, size=2, mr_id=3, lkeys=[4], advert=b"a")])]),
        Parser("uccl item", _read_item, [wire_vectors()["item"]]),
        Parser("Firecracker", firecracker_message._parse, [b'[{"base_host_virt_addr":4096,"size":4096,"offset":0}]']),
        Parser("envelope", partial(unwrap, public_keys={_PUBLISHER.public}), [envelope]),
        Parser("peer message", partial(post.open, is_reply=False), [post.close({}, b"", b"1", 2, is_reply=False)]),
        Parser("peer answer", lambda body: _parse_answer("a", Answer(200, {}, body)), [b'{"envelope":"YQ=="}']),
        *asyncio.run(_of_a_coordinator()),
    ]


def _read_item(item: bytes) -> object:
    return uccl_item.advert_of(item, SimpleNamespace(name="a", incarnation=1), bytes(16))


async def _of_a_coordinator() -> list[Parser]:
    async with running_coordinator(journal := MemoryJournal()) as client:
        await client.create_cluster(lender := FakeLender(client, "a"))
        region = msgspec.json.encode(await client.create_ready_region("a", 1, lender))
        missing = (await client("GET", "/regions/b")).content
        events = (await client("GET", "/events?follow=0")).content
        batches = await journal.read(0, 100)
        snapshot = describe(client.coordinator.writer.state)
    call = ApiCall(operation="show_region", reply=RegionInfo)
    last = max(batches, key=lambda one: len(one.body))
    pieces = wrap_pieces(_PUBLISHER, bytes(16), Kind.PART, 1, last.body, last.digest, 100)
    part = unwrap(pieces[0], {_PUBLISHER.public})
    return [
        Parser("response", lambda body: parse(call, Response(status=200, headers={}, body=body)), [region]),
        Parser("refusal", lambda body: str(refusal(Response(status=404, headers={}, body=body))), [missing]),
        Parser("events", lambda data: list(EventStream().feed(data)), [one + b"\n\n" for one in events.split(b"\n\n")]),
        Parser("batch", partial(unseal, position=last.batch.position), [last.body]),
        Parser(
            "part of a batch",
            lambda payload: PartAssembler().add(msgspec.structs.replace(part, payload=payload)),
            [part.payload],
        ),
        Parser("snapshot", partial(parse_snapshot, position=snapshot.position), [snapshot_bytes(snapshot)]),
    ]
