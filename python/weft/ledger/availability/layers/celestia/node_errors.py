"""What the errors of a Celestia node mean, and what to do about them. They are only text.

All errors of the node itself have code 1, so their meaning must be derived from the text: `MEANINGS` is the table. An
error of the chain about a transaction ends with a code, and sometimes has no other text: `CHAIN_CODES`. Errors raised
before the node itself (too many connections or requests) are plain text with a status.
"""

import re
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, Final

from weft.ledger.availability.archive import Location
from weft.ledger.availability.layer import Commitment
from weft.model.errors import BlobMissing, BlobPruned, LayerFailed, LayerRefused
from weft.runtime.interfaces import Answer

LAYER: Final = "celestia"
_SENTENCE_LENGTH_MAX: Final = 300


class Meaning(Enum):
    """What a failed call means for its caller."""

    NOTHING_HAPPENED = auto()
    """The node did nothing; a retry may help."""
    UNKNOWN = auto()
    """The node may have done it, or may still do it."""
    REFUSED = auto()
    """A retry would give the same answer."""
    NOT_FOUND = auto()
    NO_BLOCK = auto()
    """The node has the header, but neither it nor its peers gave the block."""
    PRUNED = auto()
    """The node has deleted data this old."""
    FUTURE = auto()
    """The node has not reached this height yet."""


MEANINGS: Final[tuple[tuple[str, Meaning], ...]] = (
    ("data not found", Meaning.NO_BLOCK),
    ("may still execute", Meaning.UNKNOWN),
    ("timed out waiting for tx to be included", Meaning.UNKNOWN),
    ("tx already in mempool", Meaning.UNKNOWN),
    ("context deadline", Meaning.UNKNOWN),
    ("context canceled", Meaning.UNKNOWN),
    ("account for signer", Meaning.REFUSED),
    ("incorrect account sequence", Meaning.NOTHING_HAPPENED),
    # The mempools of other nodes may still have it.
    ("was evicted", Meaning.UNKNOWN),
    ("was rejected by the node with execution code", Meaning.NOTHING_HAPPENED),
    ("estimated gas price exceeds max gas price", Meaning.NOTHING_HAPPENED),
    ("blob: over size limit", Meaning.REFUSED),
    ("request bigger than maximum", Meaning.REFUSED),
    ("missing permission to invoke", Meaning.REFUSED),
    ("wrong param count", Meaning.REFUSED),
    ("header: given height is from the future", Meaning.FUTURE),
    ("header: syncing in progress", Meaning.NOTHING_HAPPENED),
    ("is below tail", Meaning.PRUNED),
    ("blob: not found", Meaning.NOT_FOUND),
    ("share: data not available", Meaning.NOTHING_HAPPENED),
)
CHAIN_CODES: Final = MappingProxyType(
    {
        5: Meaning.REFUSED,  # insufficient funds
        9: Meaning.REFUSED,  # the payer's account does not exist
        19: Meaning.UNKNOWN,  # the mempool has it already
        21: Meaning.REFUSED,  # the transaction is too large for the mempool
        11138: Meaning.REFUSED,  # the blobs are too large, of older versions
        11139: Meaning.REFUSED,  # the blobs are too large
        11142: Meaning.REFUSED,  # the transaction is too large
    }
)
"""Codes of cosmos-sdk and celestia-app (v9) for a transaction that was checked and not accepted. After any other code
nothing happened, perhaps for a temporary reason such as a higher price or a full mempool.
"""
_CHAIN_CODE: Final = re.compile(
    r"(?:\A(?>.*?broadcast tx error: ).* code: |with execution code:? )(\d{1,10})", re.DOTALL
)
"""Only the first `broadcast tx error` is tried, so that the time is linear."""
_TOO_LARGE_CODES: Final = frozenset({21, 11138, 11139, 11142})
_TOO_LARGE: Final = ("blob: over size limit", "request bigger than maximum", "was answered with 413")
"""Texts with which a node refuses a size."""
_REMEDIES: Final = (
    ("account for signer", "the node's account exists only after some utia were sent to it"),
    ("insufficient fee", "raise WEFT_DA_GAS_PRICE, or unset it"),
    ("insufficient funds", "send the node's account some utia"),
)
_METHOD_CODES: Final = frozenset({-32700, -32600, -32601, -32602})


class CallFailed(Exception):  # noqa: N818 — it names what happened, as the tree of errors does.
    """A call without a result. Only this package sees it; the layer converts it to its own errors."""

    def __init__(self, meaning: Meaning, sentence: str) -> None:
        super().__init__(sentence)
        self.meaning = meaning
        self.is_too_large = meaning is Meaning.REFUSED and (
            any(text in sentence for text in _TOO_LARGE) or _chain_code(sentence) in _TOO_LARGE_CODES
        )


def meaning_of(code: int, sentence: str) -> Meaning:
    """The meaning of an error. After an unknown one, the call may have had any effect."""
    if (chain_code := _chain_code(sentence)) is not None:
        return CHAIN_CODES.get(chain_code, Meaning.NOTHING_HAPPENED)
    lower = sentence.lower()
    for text, meaning in MEANINGS:
        if text.lower() in lower:
            return meaning
    return Meaning.REFUSED if code in _METHOD_CODES else Meaning.UNKNOWN


def _chain_code(sentence: str) -> int | None:
    """The code with which the chain refused a transaction, if the text contains one."""
    found = _CHAIN_CODE.search(sentence)
    return None if found is None else int(found[1])


def failure_of(method: str, reply: dict[str, Any]) -> CallFailed:
    error = reply.get("error")
    code = error.get("code") if isinstance(error, dict) else None
    sentence = str(error.get("message", "")) if isinstance(error, dict) else str(error)
    number = code if isinstance(code, int) else 0
    meaning = meaning_of(number, sentence)
    remedy = "".join(f"; {remedy}" for text, remedy in _REMEDIES if text in sentence)
    if len(sentence) > _SENTENCE_LENGTH_MAX:
        # The chain's code is at the end.
        half = _SENTENCE_LENGTH_MAX // 2
        sentence = f"{sentence[:half]} … {sentence[-half:]}"
    return CallFailed(meaning, f"{method}: {sentence}{remedy}")


def failure(error: CallFailed, location: Location | None = None) -> LayerFailed:
    """The layer's error for a failed read."""
    commitment: Commitment | None = location.commitment if location is not None else None
    match error.meaning:
        case Meaning.REFUSED:
            return LayerRefused(str(error), layer=LAYER)
        case Meaning.PRUNED:
            height = location.height if location is not None else None
            return BlobPruned(f"{error}; the archive may have it", layer=LAYER, height=height, commitment=commitment)
        case Meaning.NOT_FOUND:
            return BlobMissing(str(error), layer=LAYER, commitment=commitment)
        case _:
            return LayerFailed(str(error), layer=LAYER)


def failure_by_status(method: str, answer: Answer) -> CallFailed:
    text = answer.body[:_SENTENCE_LENGTH_MAX].decode(errors="replace").strip()
    sentence = f"{method} was answered with {answer.status} {text}".rstrip()
    match answer.status:
        case 401 | 403:
            return CallFailed(Meaning.REFUSED, f"{sentence}; see DA_AUTH_TOKEN")
        case 400 | 404 | 405 | 413:
            return CallFailed(Meaning.REFUSED, sentence)
        case 429 | 503:
            return CallFailed(Meaning.NOTHING_HAPPENED, sentence)
        case _:
            return CallFailed(Meaning.UNKNOWN, sentence)
