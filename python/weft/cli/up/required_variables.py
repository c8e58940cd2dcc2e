"""Refuses to restart a coordinator without the variables that identify its cluster.

`weft up` saves its flags, but not WEFT_SECRET or WEFT_JOURNAL, whose values hold credentials. Without them, it would
create a new secret or a new log, and the other machines would lose their cluster.
"""

from collections.abc import Mapping
from pathlib import Path

from weft import config
from weft.cli.failure import CommandFailed

_SHARED_TAILS = ("nats-*.tail", "postgres-*.tail")
_OWN_TAIL = "journal.sqlite.tail"


def check_required_variables(env: Mapping[str, str], directory: Path) -> None:
    """For a machine whose coordinator has run before. Raises CommandFailed."""
    missing = []
    if config.find_secret(env, directory) is None:
        missing.append("WEFT_SECRET")
    if not config.text_of(env, "WEFT_JOURNAL") and _last_used_shared_journal(directory):
        missing.append("WEFT_JOURNAL")
    if missing:
        raise CommandFailed(
            f"this machine's coordinator needs {' and '.join(missing)}, which `weft up` does not save; set the same "
            "variables as at its last start, or run `weft down --forget` first to create a new cluster"
        )


def _last_used_shared_journal(directory: Path) -> bool:
    tails = [path for pattern in (*_SHARED_TAILS, _OWN_TAIL) for path in directory.glob(pattern)]
    return bool(tails) and max(tails, key=lambda path: path.stat().st_mtime_ns).name != _OWN_TAIL
