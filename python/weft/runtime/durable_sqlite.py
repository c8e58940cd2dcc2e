"""SQLite files whose transactions are on disk once they are committed."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

SQLITE_ERRORS: Final = (sqlite3.Error, UnicodeDecodeError)
"""The second replaces an error whose message quotes bytes of a damaged schema."""


@contextmanager
def opening(path: str | Path, *, in_one_thread: bool) -> Iterator[sqlite3.Connection]:
    """Open or create a database. If the block raises, it is closed again; otherwise the caller closes it.

    Without `in_one_thread`, any thread may use the connection, one at a time.
    """
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=in_one_thread)
    try:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=FULL")
        yield connection
    except BaseException:
        connection.close()
        raise
