"""Decides between two branches of a log that continue from the same position.

A journal gives each position to one batch. Layers may have two, if a person abandoned the log from some position on,
for example after a disk was lost, and it continued from there. This is a *fork*. The order in which most layers return
the branches means nothing. So for every batch that competes with an applied one, its digest, parent and term are
stored, and the decision is made after all layers were read.

If an operator chose a branch (`weft ledger choose`), its next term names the first batches of the others, and these are
abandoned. A batch that came *late* to an ordered layer loses too, because its writer has seen the rival and refused the
write (`weft.ledger.availability.fork_guard`). Otherwise, at the first position where two branches differ, the later
term counts, because the coordinator that continued the log began a new one. If the terms are equal, the batch that
another one names as its parent was committed. If that does not decide either, or the batch that connects a branch to
the log is missing, the position is reported.

With an abandoned branch, everything that builds on it is dropped, however many terms it contains, because
every start of a coordinator begins a term.

Known limit: if the rebuild started from a snapshot, only the batch at the snapshot's own position is compared, not
earlier ones. `weft.ledger.journal.snapshot_lineage` decides to which branch a later snapshot belongs.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from weft.model.batch import AUTHENTICATED_FORMAT, SealedBatch
from weft.model.digest_encoding import Digest
from weft.model.errors import JournalDamaged, LogForked
from weft.model.ids import Position, Term

_DIGEST_BYTES: Final = 32

Chosen = Mapping[Position, Digest]
"""The batches that count at these positions."""


class OtherBranch(Exception):  # noqa: N818 — it says what was found, and only `rebuild` catches it.
    """The applied branch is not the one that counts: start again, with this batch at this position."""

    def __init__(self, position: Position, digest: Digest) -> None:
        super().__init__(f"another branch takes precedence from position {position}")
        self.position, self.digest = position, digest


class Beside(NamedTuple):
    """A batch that was not applied."""

    position: Position
    digest: Digest
    parent: Digest
    term: Term


class Arrivals:
    """Which batches came to an ordered layer after another one with the same parent."""

    def __init__(self) -> None:
        self._first: dict[Digest, Digest] = {}
        self.late: set[Digest] = set()

    def see(self, sealed: SealedBatch) -> None:
        """Take the layer's next batch. Only the writers of signed batches look for rivals."""
        is_first = self._first.setdefault(sealed.batch.parent, sealed.digest) == sealed.digest
        if not is_first and sealed.batch.format == AUTHENTICATED_FORMAT:
            self.late.add(sealed.digest)


class Branches:
    """The applied batches, with 32 bytes for each, and the batches that compete with them."""

    def __init__(self, chosen: Chosen) -> None:
        self._chosen = chosen
        self.arrivals = Arrivals()
        self.abandoned: set[Digest] = set()
        """The first batches of branches that an operator gave up."""
        self.begin(Position(0), Digest(bytes(_DIGEST_BYTES)), Term(0))

    def begin(self, position: Position, digest: Digest, term: Term) -> None:
        """Start after a position, and forget everything before it."""
        self._base, self._base_term = position, term
        self._digests = bytearray(digest)
        self._terms: list[Term] = []
        self._term_begins: list[Position] = []
        self._beside: dict[tuple[Position, Digest], Beside] = {}

    @property
    def end(self) -> Position:
        """The last applied position."""
        return Position(self._base + len(self._digests) // _DIGEST_BYTES - 1)

    def follow(self, sealed: SealedBatch) -> None:
        """Record an applied batch."""
        assert sealed.batch.position == self.end + 1, "batches are applied one after the other"
        self._digests += sealed.digest
        if not self._terms or sealed.batch.term != self._terms[-1]:
            self._terms.append(sealed.batch.term)
            self._term_begins.append(sealed.batch.position)

    def followed(self, position: Position, digest: Digest) -> bool:
        """Whether this batch was applied at a position."""
        return self._base <= position <= self.end and self._digest_at(position) == digest

    def note(self, sealed: SealedBatch) -> None:
        """Record a batch at a position that was already applied; it may be the applied one."""
        position = sealed.batch.position
        if self._base <= position <= self.end and not self.followed(position, sealed.digest):
            one = _beside(sealed)
            self._beside[position, one.digest] = one

    def marks(self) -> Iterable[Position]:
        """The first and last applied position, and the last position of each term with the first of the next."""
        yield self._base
        for position in self._term_begins:
            yield Position(position - 1)
            yield position
        yield self.end

    def digest_at(self, position: Position) -> Digest | None:
        """The digest of the batch applied at a position."""
        return self._digest_at(position) if self._base <= position <= self.end else None

    def term_at(self, position: Position) -> Term | None:
        """The term of the batch applied at a position."""
        if position == self._base:
            return self._base_term if position > 0 else None
        return self._term_at(position) if self._base < position <= self.end else None

    def judge(self, waiting: Iterable[SealedBatch]) -> set[Digest]:
        """The batches that belong to abandoned branches, including waiting ones.

        Raises `OtherBranch` when the applied branch is abandoned, and `JournalDamaged` when this cannot be decided.
        """
        known = dict(self._beside)
        known |= {(sealed.batch.position, sealed.digest): _beside(sealed) for sealed in waiting}
        # Sorted, so that a parent's root is known before its children need it.
        roots: dict[tuple[Position, Digest], Beside] = {}
        named: set[tuple[Position, Digest]] = set()
        for key in sorted(known):
            before = (Position(key[0] - 1), known[key].parent)
            named.add(before)
            roots[key] = roots.get(before, known[key])
        lost = {root.digest for root in dict.fromkeys(roots.values()) if self._is_lost(root, named)}
        return {known[key].digest for key, root in roots.items() if root.digest in lost}

    def _is_lost(self, root: Beside, named: set[tuple[Position, Digest]]) -> bool:
        """Whether the branch that starts with this batch is abandoned; False if it continues the applied batches."""
        position = root.position
        if root.digest in self.abandoned:
            return True
        if position > self.end:
            return False
        if self._base < position and self._digest_at(position) in self.abandoned:
            raise OtherBranch(position, root.digest)
        if position == self._base:
            if root.term < self._base_term or root.digest in self.arrivals.late:
                return True
            raise _undecided(position, "and a snapshot names a different one than the layers have")
        if self._digest_at(Position(position - 1)) != root.parent:
            if root.term <= self._terms[0]:
                # The branch separated before the first known term began.
                return True
            raise JournalDamaged(
                f"batches from position {position} onward belong to another branch of this log, and the connecting "
                f"batch at position {position - 1} is missing; read another layer too, or only the one with the "
                "branch you want",
                position=position - 1,
            )
        if self._chosen.get(position) == self._digest_at(position):
            return True
        late = self.arrivals.late
        if (root.digest in late) != (self._digest_at(position) in late):
            if root.digest in late:
                return True
            raise OtherBranch(position, root.digest)
        term = self._term_at(position)
        if root.term != term:
            if root.term > term:
                raise OtherBranch(position, root.digest)
            return True
        is_named, was_followed_on = (position, root.digest) in named, position < self.end
        if is_named == was_followed_on:
            raise _undecided(position, "and it is unknown which was committed")
        if is_named:
            raise OtherBranch(position, root.digest)
        return True

    def _digest_at(self, position: Position) -> Digest:
        start = (position - self._base) * _DIGEST_BYTES
        return Digest(bytes(self._digests[start : start + _DIGEST_BYTES]))

    def _term_at(self, position: Position) -> Term:
        return self._terms[bisect_right(self._term_begins, position) - 1]


def choose(
    position: Position,
    fitting: list[SealedBatch],
    chosen: Chosen,
    abandoned: Collection[Digest],
    late: Collection[Digest],
) -> list[SealedBatch]:
    """The batches that may count among those that fit: the chosen one, otherwise the first, or the latest term's."""
    if position in chosen:
        return [sealed for sealed in fitting if sealed.digest == chosen[position]]
    fitting = [sealed for sealed in fitting if sealed.digest not in abandoned]
    fitting = [sealed for sealed in fitting if sealed.digest not in late] or fitting
    term = max((sealed.batch.term for sealed in fitting), default=0)
    return [sealed for sealed in fitting if sealed.batch.term == term]


def _beside(sealed: SealedBatch) -> Beside:
    batch = sealed.batch
    return Beside(batch.position, sealed.digest, batch.parent, batch.term)


def _undecided(position: Position, why: str) -> LogForked:
    return LogForked(f"two batches claim position {position}, {why}", position=position)
