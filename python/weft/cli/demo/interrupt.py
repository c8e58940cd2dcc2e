"""Makes sure that Ctrl-C ends a demo, and that a demo that fails says why in one sentence.

Python drops an exception that is raised in a destructor or in a weak reference's callback, and imports run such
callbacks. A KeyboardInterrupt raised there would at most be printed, and the demo would continue. So it is raised
repeatedly until it has been handled.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

from weft.cli.failure import failures_as_sentences, one_sentence
from weft.runtime.command_failed import CommandFailed

_AGAIN_S: Final = 0.2


@contextmanager
def demo_failures() -> Iterator[None]:
    """Run a demo inside. Interrupts, the system's errors and Weft's each end it with one sentence."""
    with failures_as_sentences():
        try:
            with handle_interrupts():
                yield
        except OSError as error:
            raise CommandFailed(one_sentence(f"the demo failed: {error}")) from error


@contextmanager
def handle_interrupts() -> Iterator[None]:
    """Run the demo inside. When it is interrupted, raises CommandFailed after all `with` blocks have ended.

    A closed terminal or a supervisor's SIGTERM has the same effect as Ctrl-C.
    """
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGALRM):
        signal.signal(number, _interrupt)
    try:
        yield
    except KeyboardInterrupt:
        raise CommandFailed("interrupted; all demo processes were stopped") from None
    finally:
        stop_repeating()


def stop_repeating() -> None:
    """Stop raising the interrupt again, so that it does not disturb the clean-up."""
    signal.setitimer(signal.ITIMER_REAL, 0)


def _interrupt(number: int, frame: FrameType | None) -> None:  # noqa: ARG001 - what a handler is called with.
    signal.setitimer(signal.ITIMER_REAL, _AGAIN_S)
    raise KeyboardInterrupt
