"""Journals: store the batches of the log and give each its position."""

from weft.ledger.journal.interface import Journal, SharedJournal
from weft.ledger.journal.memory import MemoryJournal
from weft.ledger.journal.opening import open_journal, open_shared_journal
from weft.ledger.journal.sqlite import SqliteJournal

__all__ = [
    "Journal",
    "MemoryJournal",
    "SharedJournal",
    "SqliteJournal",
    "open_journal",
    "open_shared_journal",
]
