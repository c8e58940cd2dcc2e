"""Calls CometBFT's JSON-RPC methods on its Unix socket."""

import asyncio
from typing import Final

import msgspec

from weft.model.decoding import decode_json

_CALL_S: Final = 3.0


class _Reply(msgspec.Struct):
    result: object = None


class Broadcast(msgspec.Struct):
    """The result of `broadcast_tx_sync`. The code is 0 if the transaction was admitted."""

    code: int


class _NodeInfo(msgspec.Struct):
    id: str


class _Peer(msgspec.Struct):
    node_info: _NodeInfo


class Network(msgspec.Struct):
    """The result of `net_info`."""

    peers: list[_Peer] | None = None

    @property
    def peer_ids(self) -> set[str]:
        """The node ids of the connected peers."""
        return {peer.node_info.id for peer in self.peers or ()}


class _SyncInfo(msgspec.Struct):
    catching_up: bool


class Status(msgspec.Struct):
    """The result of `status`."""

    sync_info: _SyncInfo


class _Proposer(msgspec.Struct):
    address: str


class _Round(msgspec.Struct):
    proposal_block_hash: str
    proposer: _Proposer


class Consensus(msgspec.Struct):
    """The result of `consensus_state`."""

    round_state: _Round

    def signer_of(self, block_hash: bytes) -> str | None:
        """The node id of the current round's proposer, if the round has this proposal."""
        is_current = block_hash and self.round_state.proposal_block_hash.lower() == block_hash.hex()
        return self.round_state.proposer.address.lower() if is_current else None


async def call[T](path: str, method: str, kind: type[T], **parameters: object) -> T | None:
    """The result; None if CometBFT is not running, does not respond in time, or returns an error or another kind."""
    body = msgspec.json.encode({"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters})
    try:
        async with asyncio.timeout(_CALL_S):
            reader, writer = await asyncio.open_unix_connection(path)
            try:
                # With HTTP/1.0 the response is never chunked, and ends with the connection.
                writer.write(b"POST / HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
                response = await reader.read()
            finally:
                writer.close()
    except OSError:
        return None
    return result_of(response, kind)


def result_of[T](response: bytes, kind: type[T]) -> T | None:
    """The result in an HTTP response; None if it has none of this kind."""
    try:
        reply = decode_json(response.partition(b"\r\n\r\n")[2], _Reply)
        return None if reply.result is None else msgspec.convert(reply.result, kind)
    except msgspec.DecodeError:
        return None
