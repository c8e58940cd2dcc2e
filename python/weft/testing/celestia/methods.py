"""The test double's methods, with their parameters, permissions and answers."""

import base64
import binascii
from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import Any, Final, NamedTuple, Protocol

from weft.ledger.availability.layers.celestia.commitment import SHARE_BYTES, share_commitment
from weft.model.celestia_namespace import NAMESPACE_BYTES, Namespace, parse_namespace
from weft.model.errors import InvalidField
from weft.testing.celestia.chain import Blob, ChainDouble, Fate

TRANSACTION_BYTES_MAX: Final = 8 * 1024 * 1024
"""The limit of celestia-core's mempool, `max_tx_bytes`. A larger transaction is refused with a code and no text."""
GAS_PRICE_MIN: Final = 0.004
GAS_PRICE_PAYABLE: Final = 1e6
"""The account's money does not pay for a higher price."""
_NO_FUNDS: Final = "spendable balance 10utia is smaller than 3000utia: insufficient funds: insufficient funds"
_NO_BLOBS: Final = "(param: *[]*blob.Blob)"
_TIMED_OUT: Final = "context deadline exceeded"
_HASH: Final = "AB" * 32
_NOT_FOUND: Final = "blob: not found"
_SHARE: Final = base64.b64encode(bytes(SHARE_BYTES)).decode()
_NOT_FINAL: Final = "transaction is not final and may still execute"


class NodeAttributes(Protocol):
    """The node's attributes that the methods use."""

    chain: ChainDouble
    is_syncing: bool


class Permission(StrEnum):
    """The permissions of tokens."""

    PUBLIC = "public"
    READ = "read"
    WRITE = "write"
    ADMIN = "admin"


class NodeError(Exception):
    """An error of the node itself, always with code 1."""


class WrongRequest(Exception):  # noqa: N818 — it is what the request is.
    """Parameters of the right number but the wrong type."""


class Method(NamedTuple):
    """One method."""

    permission: Permission
    param_count: int
    answer: Callable[[NodeAttributes, list[Any]], Awaitable[Any]]
    is_subscription: bool = False


async def submit(node: NodeAttributes, params: list[Any]) -> int:
    """blob.Submit: returns the height after inclusion."""
    blobs, options = params
    if options is None:
        raise AttributeError("runtime error: invalid memory address or nil pointer dereference")
    if not isinstance(options, dict) or not isinstance(blobs, list):
        raise WrongRequest(_NO_BLOBS)
    taken = [_taken(blob) for blob in blobs]
    if not taken:
        raise NodeError("state: no blobs provided")
    price = options.get("gas_price", 0) if options.get("is_gas_price_set") else GAS_PRICE_MIN
    if price < GAS_PRICE_MIN:
        needed = f"got: 1utia, required: 320utia (min gas price: {GAS_PRICE_MIN} utia/gas)"
        raise _not_taken(f"insufficient minimum gas price for this node; {needed}: insufficient fee", 13)
    if price > GAS_PRICE_PAYABLE:
        raise _not_taken(_NO_FUNDS, 5)
    if sum(len(base64.b64decode(blob["data"])) for blob in taken) > TRANSACTION_BYTES_MAX:
        raise _not_taken("", 21)
    match node.chain.fates.popleft() if node.chain.fates else Fate.INCLUDED:
        case Fate.INCLUDED:
            return await node.chain.submit(taken)
        case Fate.TIMES_OUT_AND_LANDS:
            node.chain.submit(taken, delay=1)
            raise NodeError(_TIMED_OUT)
        case Fate.TIMES_OUT_AND_IS_LOST:
            node.chain.lost.append(taken)
            raise NodeError(_TIMED_OUT)
        case Fate.WRONG_SEQUENCE:
            raise _not_taken("account sequence mismatch, expected 7, got 6: incorrect account sequence", 32)
        case Fate.EVICTED:
            node.chain.submit(taken, delay=1)
            raise NodeError(f"eviction poll timeout: transaction {_HASH} was evicted: {_NOT_FINAL}")
        case Fate.REJECTED:
            raise NodeError(
                f"tx with hash {_HASH} was rejected by the node with execution code: 11 and log: out of gas in "
                "location: WriteFlat; gasWanted: 100, gasUsed: 101: out of gas"
            )
        case Fate.NO_ACCOUNT:
            raise NodeError("account for signer celestia1m7ka4q7dnhnk0ku5d9zp80ng6n0pgm9v6hmjcn not found")
        case Fate.NO_FUNDS:
            raise _not_taken(_NO_FUNDS, 5)
        case Fate.MEMPOOL_FULL:
            raise _not_taken("", 20)
        case Fate.IN_MEMPOOL:
            node.chain.submit(taken)
            raise _not_taken("", 19)
        case Fate.DEADLINE:
            node.chain.submit(taken)
            raise NodeError("context deadline exceeded")


async def get(node: NodeAttributes, params: list[Any]) -> Blob:
    """blob.Get: returns one blob by its commitment."""
    height, namespace, commitment = params
    for ordinal, blob in enumerate(_held(node, height)):
        if blob["namespace"] == namespace and blob["commitment"] == commitment:
            return {**blob, "index": ordinal}
    raise NodeError(_NOT_FOUND)


async def get_all(node: NodeAttributes, params: list[Any]) -> list[Blob] | None:
    """blob.GetAll: every blob of some namespaces at a height; null if there is none, or the block is missing."""
    height, namespaces = params
    return [blob for blob in _held(node, height) if blob["namespace"] in namespaces] or None


async def namespace_data(node: NodeAttributes, params: list[Any]) -> list[dict[str, Any]]:
    """share.GetNamespaceData: the rows that may contain a namespace. Here a row has one blank share for each blob."""
    height, namespace = params
    blobs = _held(node, height)
    if height in node.chain.missing:
        raise NodeError("all getters failed: data not found")
    shares = [_SHARE for blob in blobs if blob["namespace"] == namespace]
    # A row without shares proves that the namespace is absent.
    return [{"shares": shares or None, "proof": {}}] if blobs else []


async def included(node: NodeAttributes, params: list[Any]) -> bool:
    """blob.Included: whether a blob is in a block. Checks no proof."""
    height, namespace, proof, commitment = params
    if proof is None:
        raise NodeError("blob: proof cannot be nil")
    try:
        await get(node, [height, namespace, commitment])
    except NodeError as error:
        if str(error) == _NOT_FOUND:
            return False
        raise
    return True


async def head(node: NodeAttributes, _: list[Any]) -> dict[str, Any]:
    """header.NetworkHead and header.LocalHead."""
    return _header(node.chain.head)


async def tail(node: NodeAttributes, _: list[Any]) -> dict[str, Any]:
    """header.Tail: the lowest header that is still stored."""
    return _header(node.chain.tail)


async def header_at(node: NodeAttributes, params: list[Any]) -> dict[str, Any]:
    """header.GetByHeight and header.WaitForHeight, which does not wait here."""
    _check_height(node, params[0])
    return _header(params[0])


async def sync_state(node: NodeAttributes, _: list[Any]) -> dict[str, Any]:
    """header.SyncState: heights are numbers here, while headers have strings."""
    to_height = node.chain.head + (100 if node.is_syncing else 0)
    return {
        "id": 1,
        "height": node.chain.head,
        "from_height": 1,
        "to_height": to_height,
        "from_hash": "00" * 32,
        "to_hash": "00" * 32,
        "start": "2026-01-01T00:00:00Z",
        "end": "2026-01-01T00:00:00Z",
    }


async def ready(_: NodeAttributes, __: list[Any]) -> bool:
    """node.Ready."""
    return True


async def info(_: NodeAttributes, __: list[Any]) -> dict[str, Any]:
    """node.Info, which needs the administrator's permission."""
    return {"type": "bridge", "api_version": "v0.32.1"}


async def subscribe(_: NodeAttributes, __: list[Any]) -> None:
    """blob.Subscribe, which is not available over plain HTTP."""


METHODS: Final[dict[str, Method]] = {
    "blob.Submit": Method(Permission.WRITE, 2, submit),
    "blob.Get": Method(Permission.READ, 3, get),
    "blob.GetAll": Method(Permission.READ, 2, get_all),
    "blob.Included": Method(Permission.READ, 4, included),
    "blob.Subscribe": Method(Permission.READ, 1, subscribe, is_subscription=True),
    "share.GetNamespaceData": Method(Permission.READ, 2, namespace_data),
    "header.NetworkHead": Method(Permission.READ, 0, head),
    "header.LocalHead": Method(Permission.READ, 0, head),
    "header.Tail": Method(Permission.READ, 0, tail),
    "header.GetByHeight": Method(Permission.READ, 1, header_at),
    "header.WaitForHeight": Method(Permission.READ, 1, header_at),
    "header.SyncState": Method(Permission.READ, 0, sync_state),
    "node.Ready": Method(Permission.READ, 0, ready),
    "node.Info": Method(Permission.ADMIN, 0, info),
}


def _not_taken(log: str, code: int) -> NodeError:
    """The node's error for a transaction that the chain checked and refused."""
    return NodeError(f"broadcast tx error: hash {_HASH} error: {log} code: {code}")


def _taken(blob: Any) -> Blob:
    """A blob as it is stored in a block, with its computed commitment. The one that was given does not count."""
    if not isinstance(blob, dict):
        raise WrongRequest(_NO_BLOBS)
    try:
        raw = base64.b64decode(blob["namespace"], validate=True)
        data = base64.b64decode(blob["data"], validate=True)
    except (KeyError, ValueError, TypeError, binascii.Error) as error:
        raise WrongRequest(f"{_NO_BLOBS}: {error}") from error
    if len(raw) != NAMESPACE_BYTES:
        raise WrongRequest(
            f"{_NO_BLOBS}: invalid namespace length: must be {NAMESPACE_BYTES} bytes, got {len(raw)} bytes"
        )
    try:
        namespace = parse_namespace(raw.hex())
    except InvalidField as error:
        reason = f"invalid data namespace({raw.hex()}): reserved data is forbidden"
        raise WrongRequest(f"{_NO_BLOBS}: invalid user namespace: {reason}") from error
    version = blob.get("share_version", 0)
    if version != 0:
        raise NodeError(f"unsupported share version: {version}")
    if not data:
        raise WrongRequest(f"{_NO_BLOBS}: data can not be empty")
    computed = base64.b64encode(share_commitment(Namespace(namespace), data)).decode()
    return {
        "namespace": blob["namespace"],
        "data": blob["data"],
        "share_version": 0,
        "commitment": computed,
        "index": -1,
    }


def _held(node: NodeAttributes, height: Any) -> list[Blob]:
    """The blobs at a height. The blob module does not tell a missing block from an empty one."""
    _check_height(node, height)
    return [] if height in node.chain.missing else node.chain.blobs(height)


def _check_height(node: NodeAttributes, height: Any) -> None:
    if isinstance(height, bool) or not isinstance(height, int) or height < 0:
        raise WrongRequest("(param: *uint64): json: cannot unmarshal string into Go value of type uint64")
    if height == 0:
        raise NodeError("height is equal to 0")
    if node.is_syncing and height > node.chain.head:
        raise NodeError(f"header: syncing in progress: localHeadHeight: {node.chain.head}, requestedHeight: {height}")
    if height > node.chain.head:
        raise NodeError(
            f"header: given height is from the future: networkHeight: {node.chain.head}, requestedHeight: {height}"
        )
    if height < node.chain.tail:
        raise NodeError(f"requested header ({height}) is below Tail ({node.chain.tail})")


def _header(height: int) -> dict[str, Any]:
    """An extended header, of which Weft reads only the height, a string."""
    return {
        "header": {"version": {"block": "11", "app": "7"}, "chain_id": "double", "height": str(height)},
        "commit": {"height": str(height), "round": 0, "signatures": []},
        "validator_set": {"validators": []},
        "dah": {"row_roots": [], "column_roots": []},
    }
