"""The messages by which nodes and clients exchange objects.

Small objects and parts travel in the messages themselves:

    put     Put ──► Succeeded
    get     Read ──► Part

Larger ones travel separately, through slots:

    put     Offer ──► Granted     Chunk (written into the slot before) ──► Succeeded, for each     Commit ──► Succeeded
    get     Fetch ──► Granted     Stage ──► Staged (read out of the slot after), for each     Finish ──► Succeeded

Either side may end a transfer with `Finish` at any time; a client that falls silent loses its slot. If the node already
has an offered object, it answers `Held`, so repeating a put moves nothing.

A lost answer means a lost connection, and ends the transfer. The client starts again with the same `errand` number, so
the node knows which slot to take back and which partial data to delete.
"""

from typing import Any, Final

import msgspec

from weft.model.constants import ERROR_LENGTH_MAX, MIB
from weft.model.decoding import UNDECODABLE
from weft.model.errors import BadFrame, WeftError, from_code
from weft.model.object import ObjectHash

TOPIC: Final = 0x0B1EC7
"""The topic of all these messages; their tag says which one it is."""
INVALID_REQUEST: Final = "invalid object request"
"""Begins a node's refusal of a message that it does not know."""

PUT_BYTES_MAX: Final = 256 << 10
"""The largest object in a `Put`. A node's inbox holds 256 of them, as many requests as may wait for a slot."""
READ_BYTES_MAX: Final = MIB
"""The largest `Part`. A slow link carries it within one deadline, like the first piece of a chunk."""


class Put(msgspec.Struct, frozen=True, kw_only=True, tag="put"):
    """A whole object, to verify and store."""

    object_hash: ObjectHash
    content: bytes


class Read(msgspec.Struct, frozen=True, kw_only=True, tag="read"):
    """Requests whole blocks of one chunk. The part is shorter if the object ends before."""

    object_hash: ObjectHash
    offset: int
    size_bytes: int


class Offer(msgspec.Struct, frozen=True, kw_only=True, tag="offer"):
    """Offers an object to this node. `errand` is the sender's number for the transfer, the same at each attempt."""

    object_hash: ObjectHash
    size_bytes: int
    errand: int


class Chunk(msgspec.Struct, frozen=True, kw_only=True, tag="chunk"):
    """The next chunk of an offered object was written into the slot. `Commit` verifies it with the others."""

    transfer_id: int
    index: int


class Commit(msgspec.Struct, frozen=True, kw_only=True, tag="commit"):
    """All chunks are written: verify and store the object."""

    transfer_id: int


class Fetch(msgspec.Struct, frozen=True, kw_only=True, tag="fetch"):
    """Requests an object from this node. `errand` works as in an offer."""

    object_hash: ObjectHash
    errand: int


class Stage(msgspec.Struct, frozen=True, kw_only=True, tag="stage"):
    """Requests that a chunk be copied into the slot. With `by_blocks`, the caller accepts a digest for each block."""

    transfer_id: int
    index: int
    by_blocks: bool = False


class Keep(msgspec.Struct, frozen=True, kw_only=True, tag="keep"):
    """The client is busy with its own disk and continues soon. Nodes before format 2 refuse this, without harm."""

    transfer_id: int


class Finish(msgspec.Struct, frozen=True, kw_only=True, tag="finish"):
    """The transfer is over, whether it succeeded or not."""

    transfer_id: int


Request = Put | Read | Offer | Chunk | Commit | Fetch | Stage | Keep | Finish


class Held(msgspec.Struct, frozen=True, kw_only=True, tag="held"):
    """The node already has the complete object."""


class Part(msgspec.Struct, frozen=True, kw_only=True, tag="part"):
    """The requested blocks, and the digests with which they were stored. `object_bytes` is the object's size there."""

    object_bytes: int
    content: bytes
    digests: bytes


class Granted(msgspec.Struct, frozen=True, kw_only=True, tag="granted"):
    """A slot on the answering node, with its advert. `size_bytes` is the object's size there."""

    transfer_id: int
    size_bytes: int
    slot: str
    advert: bytes


class Staged(msgspec.Struct, frozen=True, kw_only=True, tag="staged"):
    """The chunk is in the slot; `digest` is its SHA-256, or those of its blocks."""

    size_bytes: int
    digest: bytes


class Succeeded(msgspec.Struct, frozen=True, kw_only=True, tag="done"):
    """The request succeeded."""


class Refused(msgspec.Struct, frozen=True, kw_only=True, tag="refused"):
    """The request failed. It is sent as an answer, because the wire's own refusals have no codes for disk errors."""

    code: str
    message: str


Accepted = Held | Part | Granted | Staged | Succeeded
Answer = Accepted | Refused

_requests: Final[msgspec.msgpack.Decoder[Any]] = msgspec.msgpack.Decoder(Request)
_answers: Final[msgspec.msgpack.Decoder[Any]] = msgspec.msgpack.Decoder(Answer)
_encoder: Final = msgspec.msgpack.Encoder()


def encode(message: Request | Answer) -> bytes:
    """Encode a message."""
    return _encoder.encode(message)


def decode_request(payload: bytes) -> Request:
    """Decode a request. Raises `BadFrame` for anything else."""
    try:
        request: Request = _requests.decode(payload)
    except UNDECODABLE as error:
        raise BadFrame(f"{INVALID_REQUEST}: {error}") from error
    return request


def decode_answer(payload: bytes) -> Accepted:
    """Decode an answer. Raises the other side's refusal, and `BadFrame` for anything else."""
    try:
        answer: Answer = _answers.decode(payload)
    except UNDECODABLE as error:
        raise BadFrame(f"invalid object response: {error}") from error
    if isinstance(answer, Refused):
        raise from_code(answer.code, answer.message)
    return answer


def refusal(error: WeftError) -> Refused:
    """Convert an error to a refusal for the other side."""
    return Refused(code=error.code, message=error.message[:ERROR_LENGTH_MAX])
