"""ABCI 2.0, through which CometBFT 0.38 calls its application: length-prefixed protobuf messages on a Unix socket.

The field numbers are those of `proto/tendermint/abci/types.proto`. The few fields in use are all varints or bytes, so
this needs no protobuf library.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Container, Sequence
from enum import IntEnum
from typing import Any, Final

from weft.ledger.cometbft.interface import BLOCK_TRANSACTIONS_MAX, Application
from weft.model.errors import Failed

type Fields = Sequence[tuple[int, int | bytes]]

APP_HASH: Final = b"weft"
"""Constant: a block contains its batch, and each change would cost an empty block."""
_VARINT, _BYTES = 0, 2
_VARINT_BYTES_MAX: Final = 10
_ACCEPT, _REJECT = 1, 2
_ID_FILTER: Final = "/p2p/filter/id/"


class _Method(IntEnum):
    """The field of a request. That of its response is one higher. Other methods get an empty response."""

    FLUSH = 2
    INFO = 3
    INIT_CHAIN = 5
    QUERY = 6
    CHECK_TX = 8
    COMMIT = 11
    PREPARE_PROPOSAL = 16
    PROCESS_PROPOSAL = 17
    FINALIZE_BLOCK = 20


class AbciService:
    """Answers CometBFT's four connections. Only the nodes in `peer_ids` may connect to it.

    `on_rejected` gets the hash of each rejected proposal.
    """

    def __init__(
        self, application: Application, peer_ids: Container[str], on_rejected: Callable[[bytes], None]
    ) -> None:
        self._application, self._on_rejected = application, on_rejected
        self._peer_ids = peer_ids
        self._block: Sequence[bytes] = ()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one connection until it closes. Raises what the application raises, and `Failed` for bad requests."""
        responses: list[bytes] = []
        try:
            while (message := await _read_message(reader)) is not None:
                method, body = _split_request(message)
                # A proposal has space for ten million empty transactions, which come before its other fields.
                request = decode(body, BLOCK_TRANSACTIONS_MAX + 1 if method == _Method.PROCESS_PROPOSAL else None)
                response = encode([(method + 1, encode(await self._answer(method, request)))])
                responses += _varint(len(response)), response
                if method == _Method.FLUSH:
                    if not writer.is_closing():
                        writer.write(b"".join(responses))
                    responses.clear()
        finally:
            writer.close()

    async def _answer(self, method: int, request: dict[int, list[Any]]) -> Fields:
        application = self._application
        match method:
            case _Method.INFO:
                return [(4, application.resume()), (5, APP_HASH)]
            case _Method.INIT_CHAIN:
                return [(3, APP_HASH)]
            case _Method.QUERY:
                path = b"".join(_strings(request, 2)).decode(errors="replace")
                return [(1, path.startswith(_ID_FILTER) and path.removeprefix(_ID_FILTER) not in self._peer_ids)]
            case _Method.CHECK_TX:
                check = application.keep if any(request[2]) else application.admit
                return [(1, not check(b"".join(_strings(request, 1))))]
            case _Method.PREPARE_PROPOSAL:
                return [(1, transaction) for transaction in application.propose(_strings(request, 2))]
            case _Method.PROCESS_PROPOSAL:
                if application.accepts(_strings(request, 1)):
                    return [(1, _ACCEPT)]
                self._on_rejected(b"".join(_strings(request, 4)))
                return [(1, _REJECT)]
            case _Method.FINALIZE_BLOCK:
                if request[5] != [application.height + 1]:
                    raise Failed(f"cometbft sent a block that does not follow height {application.height}")
                self._block = _strings(request, 1)
                return [*((2, b"") for _ in self._block), (5, APP_HASH)]
            case _Method.COMMIT:
                await application.commit(self._block)
        return []


def encode(fields: Fields) -> bytes:
    """A protobuf message."""
    parts: list[bytes] = []
    for number, value in fields:
        if isinstance(value, int):
            parts += _varint(number << 3 | _VARINT), _varint(value)
        else:
            parts += _varint(number << 3 | _BYTES), _varint(len(value)), value
    return b"".join(parts)


def decode(message: bytes, count_max: int | None = None) -> dict[int, list[Any]]:
    """The values of each field of a protobuf message, up to `count_max` in all. Raises `Failed`."""
    fields: dict[int, list[Any]] = defaultdict(list)
    offset = count = 0
    while offset < len(message) and count != count_max:
        count += 1
        tag, offset = _read_varint(message, offset)
        value, offset = _read_varint(message, offset)
        if tag & 7 not in (_VARINT, _BYTES):
            raise _invalid("a field is neither a number nor bytes")
        if tag & 7 == _BYTES and offset + value > len(message):
            raise _invalid("a field is truncated")
        fields[tag >> 3].append(value if tag & 7 == _VARINT else message[offset : offset + value])
        offset += value if tag & 7 == _BYTES else 0
    return fields


def _split_request(message: bytes) -> tuple[int, bytes]:
    match list(decode(message).items()):
        case [(method, [bytes(body)])]:
            return method, body
    raise _invalid("it does not name exactly one method")


def _strings(request: dict[int, list[Any]], number: int) -> list[bytes]:
    if not all(isinstance(value, bytes) for value in request[number]):
        raise _invalid(f"field {number} is a number")
    return request[number]


def _invalid(cause: str) -> Failed:
    return Failed(f"cometbft sent an invalid request: {cause}; check that its version is 0.38")


async def _read_message(reader: asyncio.StreamReader) -> bytes | None:
    try:
        head = await reader.readexactly(1)
        while head[-1] & 0x80 and len(head) < _VARINT_BYTES_MAX:
            head += await reader.readexactly(1)
        return await reader.readexactly(_read_varint(head, 0)[0])
    except asyncio.IncompleteReadError, ConnectionError:
        return None


def _varint(number: int) -> bytes:
    groups = bytearray()
    while number > 0x7F:
        groups.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*groups, number))


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    number = shift = 0
    while offset < len(data) and shift < 7 * _VARINT_BYTES_MAX:
        number |= (data[offset] & 0x7F) << shift
        offset, shift = offset + 1, shift + 7
        if not data[offset - 1] & 0x80:
            return number, offset
    raise _invalid("a number is truncated or too long")
