"""Replays a log: checks each batch, then applies its events with the same `apply` as the writer.

What if a batch comes twice, late, or out of order? Its position, its parent and its sequence numbers show whether it is
the next one. If not, none of its events are applied.
"""

from typing import Final

from msgspec import UNSET

from weft.ledger.core.dispatch import apply
from weft.ledger.core.state import Draft, State, TermBegin
from weft.model.batch import Batch, SealedBatch
from weft.model.errors import JournalDamaged
from weft.model.events import LedgerOpened

TERMS_REMEMBERED_MAX: Final = 256
"""Terms that a snapshot lists to show which log it belongs to, at 100 bytes each. Every coordinator begins one."""


def follow(state: State, sealed: SealedBatch) -> Draft:
    """Apply the next batch to a draft of the state. Raises `JournalDamaged` if it is not the next one."""
    batch = sealed.batch
    _check_position(state, batch)
    draft = Draft(state)
    for entry in batch.entries:
        apply(draft, entry.event)
    close_batch(draft, sealed)
    return draft


def close_batch(draft: Draft, sealed: SealedBatch) -> None:
    """Set a draft's position and digest from its batch. The last step before a merge, in the writer and in replay."""
    batch = sealed.batch
    if batch.entries:
        draft.publishers.put(batch.publisher, batch.entries[-1].sequence)
    if draft.begins_term and draft.ledger is not None:
        begin = TermBegin(term=draft.ledger.term, position=batch.position, parent=batch.parent, digest=sealed.digest)
        draft.terms = (*draft.terms, begin)[-TERMS_REMEMBERED_MAX:]
    if batch.key_serial is not UNSET:
        draft.key_serial = batch.key_serial
    draft.position, draft.log_digest = batch.position, sealed.digest


def _check_position(state: State, batch: Batch) -> None:
    here = batch.position
    if here != state.marks.position + 1:
        raise _damaged(batch, f"follows position {state.marks.position}")
    if batch.parent != state.marks.log_digest:
        raise _damaged(batch, "does not name the batch before it as its parent")
    if state.ledger is None:
        opening = batch.entries[0].event if batch.entries else None
        if not isinstance(opening, LedgerOpened) or opening.cluster_id != batch.cluster_id:
            raise _damaged(batch, "does not open the ledger it begins")
    elif batch.cluster_id != state.ledger.cluster_id:
        raise _damaged(batch, "belongs to another cluster")
    elif batch.term < state.ledger.term:
        raise _damaged(batch, f"was written in term {batch.term}, after term {state.ledger.term} had begun")
    expected = (state.publishers.get(batch.publisher) or 0) + 1
    for entry in batch.entries:
        if entry.sequence != expected:
            raise _damaged(batch, f"holds event {entry.sequence} of {batch.publisher!r} where {expected} was expected")
        expected += 1


def _damaged(batch: Batch, what: str) -> JournalDamaged:
    return JournalDamaged(f"the batch at position {batch.position} {what}", position=batch.position)
