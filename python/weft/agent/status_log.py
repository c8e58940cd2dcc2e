"""The messages of a node: one line on standard output when it is ready, everything else on standard error.

A lasting state, such as an unreachable coordinator, is logged when it begins and when it ends, and not at every attempt
in between.
"""

import traceback
from collections.abc import Callable

from weft.runtime.restarting import Report


class StatusLog:
    """Writes messages through two functions, and remembers the current lasting state."""

    def __init__(
        self, announce: Callable[[str], None], remark: Callable[[str], None], failure: Report | None = None
    ) -> None:
        self.failure = failure or self._remark_failure
        """Reports an unexpected exception after which the node continues."""
        self.announce = announce
        """Writes the line that says that the node is ready."""
        self.remark = remark
        """Writes a message to the operator."""
        self._lasting: str | None = None

    def begin(self, state: str) -> None:
        """Log a lasting state, if it was not logged already."""
        if self._lasting != state:
            self._lasting = state
            self.remark(state)

    def end(self, line: str) -> None:
        """Log the end of the lasting state, if there was one."""
        if self._lasting is not None:
            self._lasting = None
            self.remark(line)

    def _remark_failure(self, what: str, error: Exception) -> None:
        self.remark(f"{what}:\n{''.join(traceback.format_exception(error)).rstrip()}")
