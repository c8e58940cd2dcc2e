"""Opens the configured journal. The client library of a backend is imported only if that backend is used."""

from pathlib import Path

from weft.ledger.journal.interface import Journal, SharedJournal
from weft.ledger.journal.memory import MemoryJournal
from weft.ledger.journal.sqlite import SqliteJournal
from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalKind, JournalLocation


async def open_journal(location: JournalLocation, directory: Path) -> Journal:
    """Open a journal; SQLite's file is in `directory`. Raises `JournalFailed` or `Misconfigured`."""
    match location.kind:
        case JournalKind.MEMORY:
            return MemoryJournal()
        case JournalKind.SQLITE:
            return SqliteJournal(directory)
        case JournalKind.NATS | JournalKind.POSTGRES:
            return await open_shared_journal(location)


async def open_shared_journal(location: JournalLocation) -> SharedJournal:
    """Open a journal that several coordinators share."""
    try:
        if location.kind is JournalKind.NATS:
            from weft.ledger.journal.nats import NatsJournal

            return await NatsJournal.open(location)
        from weft.ledger.journal.postgres import PostgresJournal

        return await PostgresJournal.open(location)
    except ModuleNotFoundError as error:
        package = "nats-py" if location.kind is JournalKind.NATS else "asyncpg"
        raise Misconfigured(
            f"a journal in {location.kind} needs the module {error.name}; pip install {package}",
            variable="WEFT_JOURNAL",
        ) from error
