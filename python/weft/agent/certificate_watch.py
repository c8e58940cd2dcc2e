"""Uses a renewed certificate without a restart: a node runs for longer than many certificates last."""

from collections.abc import Callable
from typing import Final

from weft.config import TlsSettings
from weft.dataplane.tls import renew_tls
from weft.model.errors import Misconfigured

LOOK_S: Final = 60.0
"""How often the files are read. Renewed ones are usually there days before the old ones expire."""
_FAILURES_TOLD: Final = 2
"""The first failure may come from files that are just being replaced. Later ones say nothing new."""


class CertificateWatch:
    """Notices when the files have changed. Files that do not fit together may only be half replaced."""

    def __init__(self, read: Callable[[], TlsSettings | None], remark: Callable[[str], None]) -> None:
        self._read = read
        self._remark = remark
        self._used = read()
        self._failures = 0

    def look(self) -> None:
        """Read the files, and use them for new connections if they have changed and are valid."""
        try:
            found = self._read()
            if found is not None and found != self._used:
                renew_tls(authority=found.authority, certificate=found.certificate, key=found.key)
                self._used = found
                self._remark("new connections use the renewed certificate")
            self._failures = 0
        except Misconfigured as error:
            self._failures += 1
            if self._failures == _FAILURES_TOLD:
                self._remark(f"keeping the previous certificate: {error}")
