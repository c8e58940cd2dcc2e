"""Gives mutated inputs to parsers. Each must return a value or a short Weft error, in bounded time and memory."""

import signal
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from tests.fuzz.mutations import mutated
from weft.model.errors import WeftError
from weft.model.shortening import MESSAGE_LENGTH_MAX
from weft.runtime.command_failed import CommandFailed

CPU_S_MAX = 2.0
"""For one input, of which most take a millisecond. Other processes do not add to it."""


@dataclass(frozen=True)
class Parser:
    """An entry: one way into a parser.

    `seeds` are valid inputs. Without `accepts_seeds`, it depends on a state whether they are accepted.
    """

    name: str
    parse: Callable[[bytes], object]
    seeds: Sequence[bytes]
    accepts_seeds: bool = True


@dataclass
class Findings:
    """`failures` has the shortest input for each kind of failure, and `counts` the number of inputs by outcome."""

    failures: dict[str, bytes] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)


class _TooSlow(BaseException):
    """No parser catches it."""


def fuzz(parsers: Sequence[Parser], seed: int, goes_on: Callable[[int], bool]) -> Findings:
    """Give each parser an input in each round, while `goes_on` is true of the number of rounds."""
    for parser in parsers:
        for content in parser.seeds:
            with suppress(*() if parser.accepts_seeds else (WeftError,)):
                parser.parse(content)
    random, findings, rounds = Random(seed), Findings(), 0
    while goes_on(rounds):
        rounds += 1
        for parser in parsers:
            content = mutated(parser.seeds, random)
            outcome = outcome_of(parser, content)
            if outcome not in ("accepted", "refused"):
                failure, outcome = f"{parser.name}: {outcome}", "failed"
                findings.failures[failure] = min(content, findings.failures.get(failure, content), key=len)
            findings.counts[outcome] += 1
    return findings


def outcome_of(parser: Parser, content: bytes) -> str:
    """`accepted`, `refused`, or a description of the failure."""
    signal.signal(signal.SIGPROF, _interrupt)
    try:
        signal.setitimer(signal.ITIMER_PROF, CPU_S_MAX)
        try:
            parser.parse(content)
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
    except (WeftError, CommandFailed) as error:
        return "refused" if len(str(error)) <= MESSAGE_LENGTH_MAX else "a refusal repeats its input"
    except (Exception, _TooSlow) as error:
        frames = traceback.extract_tb(error.__traceback__)
        location = next((frame for frame in reversed(frames) if "/python/weft/" in frame.filename), frames[-1])
        return f"{type(error).__name__} at {Path(location.filename).name}:{location.lineno}"
    return "accepted"


def _interrupt(*_: object) -> None:
    raise _TooSlow
