"""The archive's record of the heights that were read, so that none is read twice, also after a restart.

    spans     runs of heights whose blocks the node had; `places` has all of this cluster's blobs there
    others    the blobs of other publishers in those blocks
    source    the chain that was read, the key that told blobs apart, and where the current log begins
    covered   one run from 0.5.0 or earlier, which may include blocks that the node lacked

These tables are additions to layout 1. The functions run in the archive's thread, inside its transactions.
"""

import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple

TABLES: Final = """
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS spans (last INTEGER PRIMARY KEY, first INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS others (height INTEGER PRIMARY KEY, count INTEGER NOT NULL, keys TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS source (
    only_row INTEGER PRIMARY KEY CHECK (only_row = 0),
    chain TEXT NOT NULL, reader BLOB NOT NULL, cluster BLOB NOT NULL, origin INTEGER NOT NULL
);
INSERT OR IGNORE INTO source VALUES (0, '', x'', x'', 0);
COMMIT;
"""
_LAG_HEIGHTS_MAX: Final = 64
"""How far one node behind an address may lag behind another. A head that is lower still belongs to a new chain."""


class Span(NamedTuple):
    """Consecutive heights."""

    first: int
    last: int


class Others(NamedTuple):
    """The number of other publishers' blobs at a height, and the keys that they name."""

    height: int
    blob_count: int
    keys: Sequence[str]


class Origin(NamedTuple):
    """A cluster whose log has no blob below a height; 0 if there is none."""

    cluster_id: bytes
    height: int


def span_from(index: sqlite3.Connection, height: int, *, with_old: bool) -> Span | None:
    """The first run that ends at or after a height."""
    rows = index.execute("SELECT first, last FROM spans WHERE last >= ? ORDER BY last LIMIT 1", (height,)).fetchall()
    if with_old:
        rows += index.execute("SELECT first, last FROM covered WHERE last >= max(first, ?)", (height,)).fetchall()
    return Span(*min(rows)) if rows else None


def add(index: sqlite3.Connection, span: Span, others: Sequence[Others], reader: bytes) -> None:
    """Record heights as read, and join them with the runs that they touch."""
    index.execute("DELETE FROM others WHERE height BETWEEN ? AND ?", span)
    index.executemany(
        "INSERT INTO others VALUES (?, ?, ?)", [(one.height, one.blob_count, " ".join(one.keys)) for one in others]
    )
    if others:
        # The key may have been rotated during the read.
        index.execute("UPDATE source SET reader = x'' WHERE reader != ?", (reader,))
    first, last = span
    while (near := span_from(index, first - 1, with_old=False)) is not None and near.first <= last + 1:
        index.execute("DELETE FROM spans WHERE last = ?", (near.last,))
        first, last = min(first, near.first), max(last, near.last)
    index.execute("INSERT INTO spans VALUES (?, ?)", (last, first))


def remove(index: sqlite3.Connection, height: int) -> None:
    """Have a height read again."""
    if (span := span_from(index, height, with_old=False)) is not None and span.first <= height:
        index.execute("DELETE FROM spans WHERE last = ?", (span.last,))
        rest = (Span(span.first, height - 1), Span(height + 1, span.last))
        index.executemany(
            "INSERT INTO spans (first, last) VALUES (?, ?)", [one for one in rest if one.first <= one.last]
        )


def others_in(index: sqlite3.Connection, span: Span) -> list[Others]:
    rows = index.execute("SELECT height, count, keys FROM others WHERE height BETWEEN ? AND ?", span)
    return [Others(height, count, keys.split()) for height, count, keys in rows]


def origin(index: sqlite3.Connection) -> Origin:
    return Origin(*index.execute("SELECT cluster, origin FROM source").fetchone())


def drop_outdated(index: sqlite3.Connection, chain_id: str, held: Span, reader: bytes) -> None:
    """Forget what was read from another chain than this node's, or was called foreign by another key."""
    known_id, known_reader, highest = index.execute(
        "SELECT chain, reader, max(origin, coalesce((SELECT max(last) FROM spans), 0)) FROM source"
    ).fetchone()
    if known_id != chain_id or held.last + _LAG_HEIGHTS_MAX < highest:
        index.execute("DELETE FROM spans")
        index.execute("DELETE FROM others")
        index.execute("UPDATE source SET chain = ?, cluster = x'', origin = 0", (chain_id,))
    if known_reader != reader:
        for (height,) in index.execute("SELECT height FROM others WHERE height >= ?", (held.first,)).fetchall():
            remove(index, height)
        index.execute("UPDATE source SET reader = ?", (reader,))
