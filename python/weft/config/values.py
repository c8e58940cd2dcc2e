"""Reads single values from the environment: switches, numbers and choices. Each error names the variable."""

from collections.abc import Mapping

from weft.config.reading import text_of
from weft.model.constants import COUNT_MAX
from weft.model.decoding import decode_count
from weft.model.errors import Misconfigured

_YES, _NO = frozenset({"1", "true", "yes", "on"}), frozenset({"", "0", "false", "no", "off"})


def is_set(env: Mapping[str, str], variable: str) -> bool:
    """Read a switch: true, yes, on or 1, or false, no, off, 0 or unset. Raises `Misconfigured` for anything else."""
    text = text_of(env, variable).lower()
    if text not in _YES | _NO:
        raise Misconfigured(f"{variable} must be true or false, not {text!r}", variable=variable)
    return text in _YES


def count_of(env: Mapping[str, str], variable: str, default: int, *, lowest: int = 1, highest: int = COUNT_MAX) -> int:
    """Read a whole number; `lowest` is 0 or 1. Raises `Misconfigured`."""
    text = text_of(env, variable)
    if not text:
        return default
    if (count := decode_count(text)) is None or count < lowest:
        least = "above zero" if lowest else "from zero"
        raise Misconfigured(f"{variable} must be an integer {least}, not {text!r}", variable=variable)
    if count > highest:
        raise Misconfigured(f"{variable} must be at most {highest}, not {count}", variable=variable)
    return count


def choice_of(env: Mapping[str, str], variable: str, choices: tuple[str, ...]) -> str:
    """Read one of several words; the first is the default. Raises `Misconfigured`."""
    text = text_of(env, variable) or choices[0]
    if text not in choices:
        raise Misconfigured(f"{variable} must be one of {', '.join(choices)}, not {text!r}", variable=variable)
    return text
