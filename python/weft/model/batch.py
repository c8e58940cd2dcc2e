"""A batch: the events that are appended to the log together. It applies as a whole or not at all.

    Batch{format, cluster_id, term, publisher, position, parent, at_ms, entries[{sequence, cause, event, actor}]}

`parent` is the digest of the previous batch, so if a batch is dropped, changed or moved, the next one shows it.
`sequence` is counted by the publisher, so that repeated events and gaps are recognised. `cause` is the request that led
to the event: the request id, followed by a tilde and a digest of the request if the caller chose the id. So one id that
is sent with two different requests gives two causes.
"""

from typing import Any, Final

import msgspec

from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import Digest, canonical_bytes, log_digest
from weft.model.errors import JournalDamaged, LaterVersion
from weft.model.events import Event, TermOpened
from weft.model.ids import ClusterId, Position, Term

FORMAT: Final = 1
AUTHENTICATED_FORMAT: Final = 2
"""Earlier versions refuse it, so they cannot append an unsigned batch to an authenticated log."""


class Entry(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """One event, with its sequence number, its cause, and the user and host that the request named."""

    sequence: int
    cause: str
    event: Event
    actor: str | None = None


class Batch(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A batch of events, with the fields that are common to all of them.

    In the authenticated format, `verifier` is a MAC of all bytes before it, under the secret with the serial number
    `key_serial` (`weft.ledger.journal.authentication`). Its name sorts last, which puts it at the end of the bytes.
    """

    format: int = FORMAT
    cluster_id: ClusterId
    term: Term
    publisher: str
    position: Position
    parent: Digest
    at_ms: int
    entries: tuple[Entry, ...]
    key_serial: int | msgspec.UnsetType = msgspec.UNSET
    verifier: bytes | msgspec.UnsetType = msgspec.UNSET


class SealedBatch(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A batch with its canonical bytes and their digest, computed once and carried along."""

    batch: Batch
    body: bytes
    digest: Digest


class _Outline(msgspec.Struct, frozen=True):
    """What every version writes in a batch, with events that need not be known."""

    format: int
    position: int
    entries: list[dict[str, Any]]


_decoder: Final = msgspec.msgpack.Decoder(Batch)
_outline_decoder: Final = msgspec.msgpack.Decoder(_Outline)


def seal(batch: Batch) -> SealedBatch:
    """Encode a batch and compute its digest."""
    body = canonical_bytes(batch)
    return SealedBatch(batch=batch, body=body, digest=log_digest(body))


def abandoned_by(batch: Batch) -> frozenset[Digest]:
    """The first batches of the branches that were given up in favour of the one that this batch belongs to."""
    opened = (entry.event.abandoned for entry in batch.entries if isinstance(entry.event, TermOpened))
    return frozenset(digest for abandoned in opened if abandoned is not msgspec.UNSET for digest in abandoned)


def unseal(body: bytes, position: Position, digest: Digest | None = None) -> SealedBatch:
    """Decode a batch whose bytes were verified. `digest` is their digest, if it is known already.

    Raises `LaterVersion` if a later version of Weft wrote it, and `JournalDamaged` if the bytes are not a batch at this
    position.
    """
    try:
        batch = _decoder.decode(body)
    except UNDECODABLE as error:
        if (later := _later_version(body, position)) is not None:
            raise later from error
        raise JournalDamaged(f"the batch at position {position} cannot be read", position=position) from error
    if batch.format > AUTHENTICATED_FORMAT:
        raise _written_later(position, f"format {batch.format}")
    if batch.format < FORMAT:
        raise JournalDamaged(
            f"the batch at position {position} has format {batch.format}; this version reads format {FORMAT}",
            position=position,
        )
    if batch.position != position:
        raise JournalDamaged(f"the batch at position {position} declares position {batch.position}", position=position)
    return SealedBatch(batch=batch, body=body, digest=log_digest(body) if digest is None else digest)


def _later_version(body: bytes, position: Position) -> LaterVersion | None:
    """The error for a batch of a later version; None if no version wrote these bytes.

    The bytes match their digest or signature, so they are what a coordinator wrote, and not damaged.
    """
    try:
        outline = _outline_decoder.decode(body)
    except UNDECODABLE:
        return None
    if outline.position != position:
        return None
    for entry in outline.entries:
        event = entry.get("event")
        try:
            msgspec.convert(event, Event)
        except msgspec.ValidationError:
            name = event.get("type") if isinstance(event, dict) else None
            return _written_later(position, f"the event {name}")
    return _written_later(position, f"format {outline.format}") if outline.format > AUTHENTICATED_FORMAT else None


def _written_later(position: Position, what: str) -> LaterVersion:
    return LaterVersion(
        f"the batch at position {position} was written by a newer version of Weft, and this one does not know {what}. "
        "The log is undamaged: reinstall that version",
        position=position,
    )
