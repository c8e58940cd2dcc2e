"""Decides to which branch of a log a snapshot belongs when the batches it was made from are gone.

A snapshot beyond every batch may be the last remainder of an abandoned log. A coordinator that continued from it would
discard the log that replaced it. So a snapshot records position and digest of the beginnings of its last terms. These
are compared with the batches in the layers: those that were applied, and runs of batches that could not be applied yet.

A coordinator that continues after a loss begins a term at exactly that position. So two branches differ where one of
them begins a term, and there the later term counts. If both begin the same term there, or it is unknown how far they
are the same, this cannot be decided, and batches count more than a snapshot.

If nothing contradicts a snapshot and nothing confirms it, it is used, since there is nothing else, and the rebuild
reports a `Doubt`. This happens with snapshots of older versions, which do not record terms.

Known limit: snapshots are compared with batches but not with each other.
"""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from typing import Final, NamedTuple, Protocol

import msgspec

from weft.ledger.core.snapshot import Snapshot
from weft.model.batch import SealedBatch
from weft.model.digest_encoding import NO_DIGEST, Digest
from weft.model.ids import Position, Term

_FIRST_TERM: Final = 1


class Doubt(msgspec.Struct, frozen=True, kw_only=True):
    """A warning about a snapshot for the operator."""

    position: Position
    term: Term
    log_digest: Digest
    is_followed: bool
    why: str

    def __str__(self) -> str:
        what = "was used" if self.is_followed else "was skipped"
        return (
            f"the snapshot at position {self.position} (term {self.term}, log digest {self.log_digest.hex()}) "
            f"{what}: {self.why}"
        )


class Lineage(Protocol):
    """What is known about one branch of the log. Only its `marks` are needed to compare it with another."""

    def marks(self) -> Iterable[Position]:
        """The positions worth comparing: the first, the last, and each term's last with the first of the next term."""

    def digest_at(self, position: Position) -> Digest | None:
        """The digest of the batch at a position, if known."""

    def term_at(self, position: Position) -> Term | None:
        """The term of the batch at a position, if known."""


class SnapshotLineage:
    """The lineage recorded in a snapshot."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._end, self._term = snapshot.position, snapshot.ledger.term
        self._begins = [begin.position for begin in snapshot.terms]
        self._terms = [begin.term for begin in snapshot.terms]
        self._digests: dict[int, Digest] = {}
        for begin in snapshot.terms:
            self._digests |= {begin.position - 1: begin.parent, begin.position: begin.digest}
        self._digests[snapshot.position] = snapshot.log_digest
        # Terms are numbered from one without gaps, so nothing is missing before the first.
        self._is_whole = self._terms[0] == _FIRST_TERM if self._terms else self._term < _FIRST_TERM
        if self._is_whole:
            self._digests[0] = NO_DIGEST

    def marks(self) -> Iterable[Position]:
        """The positions with a known digest."""
        return map(Position, self._digests)

    def digest_at(self, position: Position) -> Digest | None:
        return self._digests.get(position)

    def term_at(self, position: Position) -> Term | None:
        """The term of the batch at a position. Snapshots of older versions only know the last one."""
        if not 0 < position <= self._end:
            return None
        if position == self._end:
            return self._term
        index = bisect_right(self._begins, position) - 1
        if index >= 0:
            return self._terms[index]
        return Term(0) if self._is_whole else None


class RunLineage:
    """The lineage of consecutive batches whose predecessors are not known yet."""

    def __init__(self, batches: Sequence[SealedBatch]) -> None:
        self.batches = batches
        self._first = batches[0].batch.position

    def marks(self) -> Iterable[Position]:
        """The first and last position, and the beginnings of terms."""
        yield Position(self._first - 1)
        before: Term | None = None
        for sealed in self.batches:
            if sealed.batch.term != before:
                yield Position(sealed.batch.position - 1)
                yield sealed.batch.position
            before = sealed.batch.term
        yield self.batches[-1].batch.position

    def digest_at(self, position: Position) -> Digest | None:
        """The digest of the batch at a position, including the parent of the first batch."""
        if position == self._first - 1:
            return self.batches[0].batch.parent
        sealed = self._at(position)
        return None if sealed is None else sealed.digest

    def term_at(self, position: Position) -> Term | None:
        sealed = self._at(position)
        return None if sealed is None else sealed.batch.term

    def _at(self, position: Position) -> SealedBatch | None:
        index = position - self._first
        return self.batches[index] if 0 <= index < len(self.batches) else None


class Relation(Enum):
    """How a snapshot relates to another lineage."""

    SAME = "they are the same log as far as both are known"
    COUNTS = "they differ, and the snapshot's branch is authoritative"
    LOST = "they differ, and the other branch is authoritative"
    RIVAL = "they differ, and it is unknown which branch is authoritative"
    UNKNOWN = "they have no known position in common"


class Comparison(NamedTuple):
    """A relation, and the first position at which the two are known to differ, otherwise 0."""

    relation: Relation
    position: Position = Position(0)


def compare_lineages(snapshot: SnapshotLineage, other: Lineage) -> Comparison:
    """Compare a snapshot's lineage with another one."""
    agreed, last_term = None, Term(0)
    for position in sorted({*snapshot.marks(), *other.marks()}):
        digests = {lineage.digest_at(position) for lineage in (snapshot, other)}
        terms = {term for lineage in (snapshot, other) if (term := lineage.term_at(position)) is not None}
        if len(digests) == 1 and None not in digests:
            agreed = position
        # Terms only grow along a log, so a term lower than an earlier one in the other lineage proves two different
        # logs.
        elif None not in digests or len(terms) > 1 or any(term < last_term for term in terms):
            return Comparison(_decide(snapshot, other, position, agreed), position)
        last_term = max([last_term, *terms])
    return Comparison(Relation.UNKNOWN if agreed is None else Relation.SAME)


def _decide(snapshot: SnapshotLineage, other: Lineage, differs_at: Position, agreed: Position | None) -> Relation:
    mine, theirs = snapshot.term_at(differs_at), other.term_at(differs_at)
    if agreed is None:
        # The two had at least the first term in common, and a lineage that is still in that term did not continue after
        # a loss.
        first, mine, theirs = snapshot.term_at(Position(1)), _last_term(snapshot), _last_term(other)
        if first is None or (mine > first and theirs > first):
            return Relation.RIVAL
    if mine is None or theirs is None or mine == theirs:
        return Relation.RIVAL
    return Relation.COUNTS if mine > theirs else Relation.LOST


def _last_term(lineage: Lineage) -> Term:
    return max(term for position in lineage.marks() if (term := lineage.term_at(position)) is not None)


def runs_of(waiting: Mapping[int, Mapping[Digest, SealedBatch]]) -> list[RunLineage]:
    """Group waiting batches into runs of consecutive ones."""
    runs: list[list[SealedBatch]] = []
    ends: dict[Digest, list[SealedBatch]] = {}
    for position in sorted(waiting):
        for digest, sealed in waiting[position].items():
            run = ends.pop(sealed.batch.parent, None)
            if run is None:
                run = []
                runs.append(run)
            run.append(sealed)
            ends[digest] = run
    return [RunLineage(run) for run in runs]
