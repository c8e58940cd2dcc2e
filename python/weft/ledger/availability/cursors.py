"""How far each layer has the log.

The primary has every batch up to its cursor. A fallback has only *stretches*: the batches that it took while the
primary was out or behind. Its cursor is the end of its last stretch, and each stretch begins where the log was
available before. So some layer has every batch up to the highest cursor.

    primary     1 ... 40
    secondary            41 ... 55           61 ... 70      available up to 70, and 30 batches are pending
    emergency                      56 ... 60

A stored cursor is never ahead of the truth. One that is behind only makes a follower put some batches again, so most
moves are stored without waiting for the disk. Cursors are true for one log and one set of layers: they are set back
when the journal has another log, or when another layer is configured in a role (`DA_NAMESPACE`, an address).
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final

import msgspec

from weft.ledger.availability.blob_parts import find_blob
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.notes import Notes, Statement
from weft.ledger.journal import Journal
from weft.model.availability import LAYER_BLOB_BYTES_MAX, Role
from weft.model.batch import SealedBatch
from weft.model.constants import COUNT_MAX
from weft.model.decoding import decode_json
from weft.model.errors import PendingFailed
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import SigningKey
from weft.runtime.telemetry import Log

SYNCED_BATCHES: Final = 64
"""How often a cursor is stored with a sync. After a power cut, up to this many batches are looked up again."""
STRETCHES_MAX: Final = 64
"""Stretches that are remembered. Older ones are needed only to say which fallback has a batch."""

_PRIMARY: Final = "shipped"
"""The note with the primary's cursor: the cluster's id in hex, a space, the position."""
_ACKNOWLEDGED: Final = "acknowledged"
"""The note with the highest position that was ever available, in the same form."""
_STRETCHES: Final = "stretches"
_Listed = Annotated[int, msgspec.Meta(ge=1, le=COUNT_MAX)]


class Stretch(msgspec.Struct, kw_only=True):
    """Consecutive batches in a fallback. `proof` is the digest of the last one, or the commitment of a blob of it."""

    role: Role
    first: Position
    last: Position
    proof: str


class Cursors:
    """The cursors that a disk has. They apply to the running coordinator after `begin`. Raises `PendingFailed`."""

    def __init__(self, notes: Notes) -> None:
        self._notes = notes
        self.cluster, self.primary = _read_cursor(notes, _PRIMARY)
        """The cluster's id in hex, and the primary's cursor."""
        cluster, acknowledged = _read_cursor(notes, _ACKNOWLEDGED)
        self.acknowledged = max(self.primary, acknowledged if cluster == self.cluster else Position(0))
        """How far writes were acknowledged, also by layers that were replaced since."""
        self.stretches = _read_stretches(notes)
        self._read_listed_batches()
        self.synced = self.primary
        """The primary's cursor on the disk. The journal must keep every later batch."""
        self._unsynced_count = 0

    @property
    def available(self) -> Position:
        """The highest cursor."""
        return max(self.primary, self.stretches[-1].last) if self.stretches else self.primary

    def source(self, position: Position) -> Role:
        """The fallback that has a pending batch."""
        return next(stretch.role for stretch in self.stretches if position <= stretch.last)

    async def are_of(self, journal: Journal, key: SigningKey) -> bool:
        """Whether a journal has the batches of the stretches. The last batch proves it, since it names its parent."""
        if not self.stretches:
            return True
        last = self.stretches[-1]
        if last.last > await journal.tail():
            return False
        if not 0 < await journal.oldest() <= last.last:
            # A trimmed batch cannot be compared.
            return True
        (sealed,) = await journal.read(Position(last.last - 1), 1)
        return sealed.digest.hex() == last.proof or find_blob(key, sealed, last.proof, LAYER_BLOB_BYTES_MAX) is not None

    async def begin(
        self, cluster_id: ClusterId, journal: Journal, key: SigningKey, layers: Mapping[Role, Layer], log: Log
    ) -> bool:
        """Set back the cursors that do not apply to this journal and these layers, in one transaction.

        Returns whether the primary was replaced. Raises `PendingFailed`, `JournalFailed`.
        """
        if self.cluster != cluster_id.hex() or self.primary > await journal.tail():
            self.cluster, self.primary, self.acknowledged = cluster_id.hex(), Position(0), Position(0)
        identities = {f"place {role.value}": layer.identity for role, layer in layers.items()}
        # A disk without an identity is from an earlier version, and its cursors count for the configured layer.
        replaced = [
            role for role, layer in layers.items() if self._notes.get(f"place {role.value}") not in ("", layer.identity)
        ]
        for role in replaced:
            log.warning(
                "a layer was replaced; the log is shipped to the new one from the start"
                if role is Role.PRIMARY
                else "a layer was replaced; batches that only the old one had are shipped again",
                role=role.value,
                before=self._notes.get(f"place {role.value}"),
                now=layers[role].identity,
            )
        if replaced or not await self.are_of(journal, key):
            self.acknowledged, self.stretches = max(self.acknowledged, self.available if replaced else Position(0)), []
        statements: list[Statement] = []
        if Role.PRIMARY in replaced:
            self.primary = Position(0)
            statements.append(("DELETE FROM settled", ()))
        oldest = await journal.oldest() or await journal.tail() + 1
        if self.primary + 1 < oldest:
            # These were trimmed before there was this layer; a snapshot takes their place.
            log.warning("the journal does not reach back to the last shipped batch", first=oldest)
            self.primary = Position(oldest - 1)
        # Listed batches that the journal no longer has stay on the list, and are copied like posted blobs.
        statements.append(("DELETE FROM pending WHERE position >= ?", (oldest,)))
        statements.append(("UPDATE pending SET position = NULL WHERE position IS NOT NULL", ()))
        await self._notes.put(identities | self._format(), *statements)
        self.synced = self.primary
        return Role.PRIMARY in replaced

    def advance(self, role: Role, batches: Sequence[SealedBatch]) -> None:
        """Move a layer's cursor over batches that it has taken."""
        first, last = batches[0].batch.position, batches[-1].batch.position
        self._unsynced_count += len(batches)
        if role is Role.PRIMARY:
            self.primary = max(self.primary, last)
        elif last > self.available:
            if self.stretches and (self.stretches[-1].role, self.stretches[-1].last) == (role, first - 1):
                first = self.stretches.pop().first
            else:
                # A coordinator that starts after a power cut must know of the outage.
                self._unsynced_count = SYNCED_BATCHES
            self.stretches.append(Stretch(role=role, first=first, last=last, proof=batches[-1].digest.hex()))
            del self.stretches[:-STRETCHES_MAX]

    async def store(self, log: Log, *, synced: bool = False) -> None:
        """Store the cursors. A failure is only logged, because older cursors are true as well."""
        synced, primary = synced or self._unsynced_count >= SYNCED_BATCHES, self.primary
        try:
            await self._notes.put(self._format(), synced=synced)
        except PendingFailed as error:
            log.warning("the cursors of the layers could not be stored", reason=error.message)
            return
        if synced:
            self.synced, self._unsynced_count = primary, 0

    async def forget(self, *others: str) -> None:
        """Remove the cursors of a log that is given up, and other notes about it. Raises `PendingFailed`."""
        cleared = dict.fromkeys((_PRIMARY, _ACKNOWLEDGED, _STRETCHES, *others), "")
        removed = [("DELETE FROM notes WHERE name = ?", (name,)) for name in cleared]
        await self._notes.put(cleared, *removed, ("DELETE FROM pending WHERE position IS NOT NULL", ()))

    def _format(self) -> dict[str, str]:
        return {
            _PRIMARY: f"{self.cluster} {self.primary}",
            _ACKNOWLEDGED: f"{self.cluster} {max(self.acknowledged, self.available)}",
            _STRETCHES: msgspec.json.encode(self.stretches).decode(),
        }

    def _read_listed_batches(self) -> None:
        """Convert the rows of formats 1 to 7, which listed each batch that the primary lacked, to cursors."""
        query = "SELECT position, source, commitment FROM pending WHERE position IS NOT NULL ORDER BY position"
        if not (rows := self._notes.ask_at_start(query, row=tuple[_Listed, Role, str])):
            return
        self.primary, self.stretches = min(self.primary, Position(rows[0][0] - 1)), []
        for position, source, commitment in rows:
            if source == Role.PRIMARY:
                # No layer accepted this batch, so the log is not available beyond it.
                break
            continues = self.stretches and self.stretches[-1].role == source and self.stretches[-1].last >= position - 1
            first = self.stretches.pop().first if continues else position
            self.stretches.append(Stretch(role=source, first=first, last=position, proof=commitment))


def _read_cursor(notes: Notes, name: str) -> tuple[str, Position]:
    cluster, _, position = notes.get(name).partition(" ")
    return cluster, Position(notes.count_in(name, position))


def _read_stretches(notes: Notes) -> list[Stretch]:
    try:
        stretches = decode_json(notes.get(_STRETCHES) or "[]", list[Stretch])
    except msgspec.DecodeError as error:
        raise notes.damaged(f"the note {_STRETCHES!r} is invalid ({error})") from error
    if not all(0 < stretch.first <= stretch.last <= COUNT_MAX for stretch in stretches):
        raise notes.damaged(f"the note {_STRETCHES!r} has an impossible position")
    return stretches
