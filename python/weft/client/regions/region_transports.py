"""Chooses the transport to each lender of a mapping, by the table in `weft.dataplane.transport_selection`.

The native core connects to a lender when one of its pages is first touched. This module decides for each lender, and
again when its record changes, whether RDMA is used. Each connection itself finds out whether the lender's memory can be
mapped on this machine; here that is only logged.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Final

from weft.dataplane.connector import client_record
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.tls import uses_tls
from weft.dataplane.transport_selection import Choice, Proximity, RegisteredEndpoint, choose

Lender = tuple[str, str, int, RdmaRecord | None]
"""A node's name, host and port, and its RDMA record if its pages are read by RDMA."""

_log = logging.getLogger("weft.client.region_transports")  # Programs configure the logger by this name.

_SAME_KERNEL: Final = Proximity(same_machine=True, same_user=True, answers_here=True, answers_there=True)
_NOT_MAPPED: Final = {"ipc": "its memory cannot be mapped on this machine"}
_NO_PLUGIN: Final = {"tcpx": "the pages of regions do not use a network plugin"}


class LenderTransports:
    """The transport to each lender of one mapping. For one thread at a time."""

    def __init__(
        self,
        region: str,
        holder: str,
        *,
        only: str | None,
        log: Callable[[str], None] = _log.info,
    ) -> None:
        """`only` restricts the choice to one transport."""
        self._region = region
        self._holder = holder
        self._only = only
        self._log = log
        self._logged: dict[str, str] = {}
        self.is_mapped: Callable[[str], bool] = lambda _: False
        """Whether a lender's memory is mapped here."""

    def lenders(self, records: Mapping[str, RegisteredEndpoint]) -> list[Lender]:
        """The nodes in the form that a mapping expects."""
        return [(one.name, one.host, one.port, self._rdma(one)) for one in records.values()]

    def log_changes(self, records: Mapping[str, RegisteredEndpoint], of: set[str]) -> None:
        """Log the transport of each of these lenders if it has changed, with the reasons against better ones."""
        for name in sorted(of & records.keys()):
            unusable = _NO_PLUGIN if self.is_mapped(name) else {**_NO_PLUGIN, **_NOT_MAPPED}
            sentence = f"region {self._region}: {self._choose(records[name], unusable)}"
            if self._logged.get(name) != sentence:
                self._logged[name] = sentence
                self._log(sentence)

    def _rdma(self, theirs: RegisteredEndpoint) -> RdmaRecord | None:
        by_rdma = self._choose(theirs, {**_NO_PLUGIN, **_NOT_MAPPED}).transport == "rdma"
        return theirs.rdma if by_rdma else None

    def _choose(self, theirs: RegisteredEndpoint, unusable: Mapping[str, str]) -> Choice:
        ours, tls = client_record(self._holder, self._only), uses_tls()
        return choose(ours, theirs, _SAME_KERNEL, only=self._only, failed=unusable, tls=tls)
