"""A request: the commands that wait at one member, and that member's view of the writer, signed with its key."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.coordinator.writer.command_queue import BATCH_COMMANDS_MAX
from weft.model.chain import Chain
from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import BadSignature
from weft.model.ids import NodeId, Term
from weft.model.signing_keys import SEED_BYTES, SIGNATURE_BYTES, Domain, PublicKey, SigningKey, verify


class Submitted(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A command with its cause. It is decoded later, so that an invalid one does not invalidate the others."""

    request_id: str
    is_named: bool
    actor: str | None
    command: bytes


class Request(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The `number`-th request of a member. Only one with each number commits, so none is repeated.

    `nonce` tells the member whether that one was its own, and not an earlier process's. `attempt` makes the mempools
    pass the request on again. `reign` is the term that began with the writer's election, as far as the member knows.
    If it `complains` of that writer, its `process` stands for the next term. `secret_id` names its newest secret,
    as `format_secret` does.
    """

    chain: str
    member: Annotated[int, Meta(ge=0)]
    number: Annotated[int, Meta(ge=1)]
    nonce: bytes = b""
    attempt: int = 0
    reign: Term
    process: Annotated[str, Meta(pattern=r"\A[ -~]{1,256}\Z")]
    complains: bool = False
    secret_id: Annotated[str, Meta(max_length=64)] = ""
    silent: frozenset[NodeId] = frozenset()
    commands: Annotated[tuple[Submitted, ...], Meta(max_length=BATCH_COMMANDS_MAX)] = ()


_decoder: Final = msgspec.msgpack.Decoder(Request)


def chain_key(machine_key: SigningKey) -> SigningKey:
    """The same key, for requests."""
    return SigningKey(machine_key.secret[:SEED_BYTES], Domain.CHAIN)


def format_secret(serial: int, secret_id: str) -> str:
    """A secret's name in a request. It has the serial number, because a member exits if the log has a higher one."""
    return f"{serial}:{secret_id}"


def sign_request(request: Request, key: SigningKey) -> bytes:
    """The request as a transaction."""
    body = canonical_bytes(request)
    return key.sign(body) + body


def open_request(transaction: bytes, chain: Chain) -> Request | None:
    """The request; None unless its member has signed it for this chain."""
    signature, body = transaction[:SIGNATURE_BYTES], transaction[SIGNATURE_BYTES:]
    try:
        request = _decoder.decode(body)
        if request.chain != chain.chain_id or request.member >= len(chain.members):
            return None
        verify(PublicKey(bytes.fromhex(chain.members[request.member].key)), Domain.CHAIN, body, signature)
    except (*UNDECODABLE, BadSignature):
        return None
    return request
