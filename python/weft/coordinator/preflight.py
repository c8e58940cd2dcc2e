"""`python -m weft.coordinator.preflight` checks that a coordinator can start, before `weft up --restart` stops one."""

import os
import sys
from importlib import import_module

from weft.config import text_of
from weft.model.errors import WeftError
from weft.model.journal_address import parse_journal


def main() -> int:
    """Print why this Python cannot run a coordinator with these variables; returns the exit status."""
    try:
        location = parse_journal(text_of(os.environ, "WEFT_JOURNAL") or "sqlite", "WEFT_JOURNAL")
        location.require_monitors()
        import_module("weft.coordinator.__main__")
        if location.is_shared:
            import_module(f"weft.ledger.journal.{location.kind}")
    except ImportError as error:
        sys.stdout.write(f"it lacks the module {error.name}; install Weft with the same extras as before\n")
    except WeftError as error:
        sys.stdout.write(f"{error}\n")
    else:
        return 0
    return 1


if __name__ == "__main__":
    sys.exit(main())
