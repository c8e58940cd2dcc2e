"""Opens the configured journal. The client library of a backend is imported only if that backend is used."""

from pathlib import Path

from weft.ledger.journal.interface import Journal, SharedJournal
from weft.ledger.journal.memory import MemoryJournal
from weft.ledger.journal.sqlite import SqliteJournal
from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalKind, JournalPlace


async def open_journal(place: JournalPlace, directory: Path) -> Journal:
    """Open a journal; SQLite's file is in `directory`. Raises `JournalFailed` or `Misconfigured`."""
    match place.kind:
        case JournalKind.MEMORY:
            return MemoryJournal()
        case JournalKind.SQLITE:
            return SqliteJournal(directory)
        case JournalKind.NATS | JournalKind.POSTGRES:
            return await open_shared_journal(place)


async def open_shared_journal(place: JournalPlace) -> SharedJournal:
    """Open a journal that several coordinators share."""
    try:
        if place.kind is JournalKind.NATS:
            from weft.ledger.journal.nats import NatsJournal

            return await NatsJournal.open(place)
        from weft.ledger.journal.postgres import PostgresJournal

        return await PostgresJournal.open(place)
    except ModuleNotFoundError as error:
        package = "nats-py" if place.kind is JournalKind.NATS else "asyncpg"
        raise Misconfigured(
            f"a journal in {place.kind} needs the module {error.name}; pip install {package}", variable="WEFT_JOURNAL"
        ) from error
