"""Patterns of text fields, each with the words that describe it in an error message."""

from typing import Final

_WORDS: Final[dict[str, str]] = {}


def described(pattern: str, words: str) -> str:
    """Register the words that an error uses in place of the regular expression."""
    _WORDS[repr(pattern)] = words
    return pattern


def exact(pattern: str, words: str) -> str:
    """A pattern for a whole text. A plain `$` would also match before a newline at the end."""
    return described(f"^{pattern}$(?!\n)", words)


def words_for(pattern_repr: str) -> str | None:
    """The words for a pattern, which is given as its `repr`, as in error messages."""
    return _WORDS.get(pattern_repr)
