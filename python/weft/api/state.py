"""The coordinator's state: its position and digests, snapshots, and a test rebuild."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.route import LONG_REQUEST_MS_MAX, Route
from weft.model import errors


class StateInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The position and digests of a coordinator's state. Equal SHA3-256 digests mean equal states, byte for byte."""

    cluster_id: str
    position: int
    log_digest: str
    state_digest: str
    events: int
    term: int
    writer: str
    writes: bool
    oldest: int
    snapshot: int
    counts: dict[str, int]


class RebuildBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What to rebuild from: "journal", the names of layers separated by commas, or "layers" for all of them."""

    source: Annotated[str, Meta(min_length=1, max_length=256)] = msgspec.field(name="from", default="journal")


class SnapshotTaken(msgspec.Struct, frozen=True, kw_only=True):
    """A new snapshot. `available` says whether the layers have it; without layers it is only on the disk."""

    position: int
    available: bool


class RebuildReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a test rebuild. `same` means that it equals the live state at that position, byte for byte.

    A layer may be behind the log: `behind` is the number of batches that it does not have yet, and the digests are
    those of its last position. `doubts` are warnings about snapshots that were ignored, or used without proof that they
    belong to this log. `mended` says which batches and blobs the primary layer itself lacked or returned damaged; they
    were put there again, except for those that `mended` also gives a reason for.
    """

    source: str
    position: int
    log_digest: str
    state_digest: str
    events: int
    began_at: int
    behind: int
    blobs: int
    passed_over: int
    took_ms: int
    same: bool
    doubts: list[str] = []
    mended: list[str] = []


STATE: Final[tuple[Route, ...]] = (
    Route(
        operation="show_state",
        method="GET",
        path="/state",
        summary="The coordinator's state: position, log digest, state digest and counts.",
        reply=StateInfo,
    ),
    Route(
        operation="take_snapshot",
        method="POST",
        path="/state/snapshot",
        summary="Take a snapshot now, and store it in the layers.",
        reply=SnapshotTaken,
        errors=(errors.NoSnapshots, errors.SnapshotFailed, errors.NotTheWriter),
        takes_ms=LONG_REQUEST_MS_MAX,
    ),
    Route(
        operation="rebuild_state",
        method="POST",
        path="/state/rebuild",
        summary="Rebuild a second state from the journal or from layers, and compare it with the live one.",
        body=RebuildBody,
        reply=RebuildReport,
        errors=(
            errors.JournalDamaged,
            errors.JournalTrimmed,
            errors.JournalFailed,
            errors.LayerFailed,
            errors.NoLayer,
            errors.Unavailable,
        ),
        takes_ms=LONG_REQUEST_MS_MAX,
    ),
)
