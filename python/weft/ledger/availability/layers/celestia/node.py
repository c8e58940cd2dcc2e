"""The few methods of a Celestia node that the layer needs, with the parsing of their answers.

Heights may be numbers or strings of digits, empty lists are `null`, and older versions capitalise the keys of the sync
state. A blob's commitment is computed here from its bytes instead of trusting the node.
"""

import asyncio
import base64
import binascii
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from weft.ledger.availability.layers.celestia.commitment import SIGNER_BYTES, share_commitment
from weft.ledger.availability.layers.celestia.node_errors import CallFailed, Meaning
from weft.ledger.availability.layers.celestia.rpc import Rpc
from weft.model.celestia_namespace import Namespace
from weft.model.constants import KIB

CELESTIA_INLINE_BYTES_MAX: Final = 64 * KIB
"""Larger blobs have their share commitment computed in a thread. For this size it takes a third of a millisecond."""


class ChainBlob(NamedTuple):
    """A blob at a height. `mark` is its computed share commitment, None for an unknown kind of blob."""

    ordinal: int
    data: bytes
    mark: bytes | None


class SyncState(NamedTuple):
    """How far a node is synced, and its target."""

    height: int
    to_height: int


class CelestiaNode:
    """One node, used for one namespace. Every method raises `CallFailed`."""

    def __init__(self, rpc: Rpc, namespace: Namespace) -> None:
        self._rpc = rpc
        self._namespace = namespace
        self._namespace_text = base64.b64encode(namespace).decode()
        self.chain_id: str | None = None
        """The chain of the last `head`, such as `mocha-4`; None if that is unknown."""

    async def mark(self, data: bytes) -> bytes:
        """The share commitment of one of our blobs."""
        if len(data) <= CELESTIA_INLINE_BYTES_MAX:
            return share_commitment(self._namespace, data)
        return await asyncio.to_thread(share_commitment, self._namespace, data)

    async def submit(self, blobs: Sequence[tuple[bytes, bytes]], gas_price: float | None, timeout_ms: int) -> int:
        """Submit blobs (data, mark) and wait until a block includes them; returns its height."""
        # Never null, because a node panics on null here. A price only counts together with its switch.
        options = {} if gas_price is None else {"gas_price": gas_price, "is_gas_price_set": True}
        listed = [
            {
                "namespace": self._namespace_text,
                "data": base64.b64encode(data).decode(),
                "share_version": 0,
                "commitment": base64.b64encode(mark).decode(),
                "index": -1,
            }
            for data, mark in blobs
        ]
        return _height(await self._rpc.call("blob.Submit", [listed, options], timeout_ms), "blob.Submit")

    async def get(self, height: int, mark: bytes, timeout_ms: int) -> bytes:
        """A blob's data, after checking its computed commitment."""
        params = [height, self._namespace_text, base64.b64encode(mark).decode()]
        value = await self._rpc.call("blob.Get", params, timeout_ms)
        ((blob,),) = await self._all([[value]])
        if blob.mark != mark:
            raise CallFailed(Meaning.NOT_FOUND, f"blob.Get: the node returned wrong bytes at height {height}")
        return blob.data

    async def occupied(self, heights: Sequence[int], timeout_ms: int) -> list[bool | None]:
        """Whether the namespace has data at each of these heights; None where the node lacks the block."""
        params = [[height, self._namespace_text] for height in heights]
        return [_has_shares(value) for value in await self._rpc.call_each("share.GetNamespaceData", params, timeout_ms)]

    async def blobs(self, heights: Sequence[int], timeout_ms: int) -> list[list[ChainBlob]]:
        """All blobs of the namespace at each of these heights. A node also answers "none" for a block that it lacks."""
        params = [[height, [self._namespace_text]] for height in heights]
        results = await self._rpc.call_each("blob.GetAll", params, timeout_ms)
        lists: list[list[Any]] = []
        for value in results:
            if isinstance(value, CallFailed):
                if value.meaning is not Meaning.NOT_FOUND:
                    raise value
                value = None
            if not isinstance(value, list | None):
                raise CallFailed(Meaning.UNKNOWN, "blob.GetAll returned no list")
            lists.append(value or [])
        return await self._all(lists)

    async def head(self, timeout_ms: int) -> int:
        """The highest block of the network."""
        value = await self._rpc.call("header.NetworkHead", [], timeout_ms)
        height = _header_height(value, "header.NetworkHead")
        chain_id = value["header"].get("chain_id")
        self.chain_id = chain_id if isinstance(chain_id, str) and chain_id else None
        return height

    async def tail(self, timeout_ms: int) -> int:
        """The lowest block that this node still has."""
        return _header_height(await self._rpc.call("header.Tail", [], timeout_ms), "header.Tail")

    async def sync_state(self, timeout_ms: int) -> SyncState:
        """How far the node is synced."""
        value = await self._rpc.call("header.SyncState", [], timeout_ms)
        if not isinstance(value, dict):
            raise CallFailed(Meaning.UNKNOWN, "header.SyncState returned no object")
        lower = {str(key).lower().replace("_", ""): value for key, value in value.items()}
        return SyncState(
            _height(lower.get("height"), "header.SyncState"), _height(lower.get("toheight"), "header.SyncState")
        )

    async def _all(self, lists: Sequence[Sequence[Any]]) -> list[list[ChainBlob]]:
        """Parse blobs and compute their commitments; in a thread if that would block the event loop."""

        def read() -> list[list[ChainBlob]]:
            return [[self._blob(ordinal, one) for ordinal, one in enumerate(listed)] for listed in lists]

        value = [one.get("data") for listed in lists for one in listed if isinstance(one, dict)]
        size_bytes = sum(len(text) for text in value if isinstance(text, str))
        return read() if size_bytes <= CELESTIA_INLINE_BYTES_MAX else await asyncio.to_thread(read)

    def _blob(self, ordinal: int, value: Any) -> ChainBlob:
        try:
            data = base64.b64decode(value["data"] or "", validate=True)
            version = value.get("share_version", 0)
            signer = base64.b64decode(value.get("signer") or "", validate=True)
        except (KeyError, TypeError, ValueError, AttributeError, binascii.Error) as error:
            raise CallFailed(Meaning.UNKNOWN, "the node described a blob in an unknown format") from error
        knows = bool(data) and ((version == 0 and not signer) or (version == 1 and len(signer) == SIGNER_BYTES))
        if not knows or type(version) is not int:
            # A later share version, or an empty blob; ours are neither, so it is from another publisher.
            return ChainBlob(ordinal, data, None)
        return ChainBlob(ordinal, data, share_commitment(self._namespace, data, share_version=version, signer=signer))


def _has_shares(rows: Any) -> bool | None:
    if isinstance(rows, CallFailed):
        if rows.meaning is Meaning.NO_BLOCK:
            return None
        raise rows
    if not isinstance(rows, list | None) or not all(isinstance(row, dict) and "shares" in row for row in rows or ()):
        raise CallFailed(Meaning.UNKNOWN, "share.GetNamespaceData returned no rows")
    return any(row["shares"] for row in rows or ())


def _header_height(value: Any, method: str) -> int:
    header = value.get("header") if isinstance(value, dict) else None
    return _height(header.get("height") if isinstance(header, dict) else None, method)


def _height(value: Any, method: str) -> int:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= 19:
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value < 2**64:
        raise CallFailed(Meaning.UNKNOWN, f"{method} returned no height")
    return value
