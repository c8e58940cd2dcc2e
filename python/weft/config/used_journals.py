"""Which journal a data directory's coordinator has used, from the notes of their tails."""

from pathlib import Path

from weft.config.chain import CHAIN_FILE

_SHARED_TAILS = ("nats-*.tail", "postgres-*.tail")
_OWN_TAIL = "journal.sqlite.tail"


def last_used_shared_journal(directory: Path) -> bool:
    """Whether this machine's coordinator last ran on PostgreSQL or NATS, which other coordinators can use too."""
    tails = [path for pattern in (*_SHARED_TAILS, _OWN_TAIL) for path in directory.glob(pattern)]
    if (directory / CHAIN_FILE).exists():
        return False  # The chain has taken over that log.
    return bool(tails) and max(tails, key=lambda path: path.stat().st_mtime_ns).name != _OWN_TAIL


def has_used_journal(directory: Path) -> bool:
    """Whether a coordinator has opened a journal of any kind from this directory."""
    return any(any(directory.glob(pattern)) for pattern in ("journal.sqlite*", *_SHARED_TAILS, "chain/*"))
