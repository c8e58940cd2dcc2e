"""Shortens error messages that repeat a huge input."""

from typing import Final

MESSAGE_LENGTH_MAX: Final = 4_096
"""Enough for a message that lists a cause for each of dozens of servers."""
_KEPT_LENGTH: Final = 200


def shortened(message: str) -> str:
    """A long message without its middle. Its beginning has the cause, and its end the remedy.

    Only whole words remain, because `redact` would not recognize the password in a part of a URL.
    """
    if len(message) <= MESSAGE_LENGTH_MAX:
        return message
    head, tail = message[:_KEPT_LENGTH].rpartition(" ")[0], message[-_KEPT_LENGTH:].partition(" ")[2]
    return f"{head} [{len(message) - len(head) - len(tail):,} characters omitted] {tail}".strip()
