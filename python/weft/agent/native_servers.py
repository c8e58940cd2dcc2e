"""Starts this process's memory server, with its object store, its disk and the transports that the machine has."""

import asyncio
import contextlib
import functools
import os
import secrets
import tempfile
from collections.abc import Callable
from pathlib import Path

from weft import config
from weft.agent.memory_server import NativeMemory
from weft.agent.objects.changed_hostname import adopt
from weft.agent.objects.service import NativeStock
from weft.agent.objects.store import Store
from weft.agent.settings import NodeSettings
from weft.client.connection.local_nodes import mark_local_node
from weft.client.connection.security import rdma_choice
from weft.config.credentials import NO_DATA_DIRECTORY
from weft.dataplane.lender import Lender
from weft.dataplane.rdma import RdmaRecord, prepare_rdma
from weft.model.errors import Misconfigured, NotSupported, WeftError
from weft.runtime.presence import Presence
from weft.runtime.system_clock import SystemClock

Remark = Callable[[str], None]


class NativeServers:
    """The steps of a start. A restart runs them apart: those that may fail come before its point of no return."""

    def __init__(self, settings: NodeSettings, remark: Remark) -> None:
        self._settings, self._remark = settings, remark
        self._uses_ipc = config.text_of(os.environ, "WEFT_TRANSPORT") in ("", "ipc")
        self._store: Store | None = None
        self._store_locks = contextlib.ExitStack()

    def open_store(self) -> None:
        """Lock and list the object store, if the node has one. Raises if another process has it."""
        if (directory := self._settings.objects) is None or self._store is not None:
            return
        config.check_disk(directory)
        if self._settings.is_named_by_host:
            adopt(directory, self._remark)
        self._store = self._store_locks.enter_context(
            Store(directory, capacity_bytes=self._settings.store_capacity_bytes)
        )
        self._store_locks.callback(Presence(directory / "lock").close)

    def close_store(self) -> None:
        """Unlock the object store."""
        self._store = None
        self._store_locks.close()

    async def listen(self, cluster_id: bytes, incarnation: int) -> NativeMemory:
        """Start the memory server of a new incarnation."""
        return self.adapt(*await asyncio.to_thread(self.start, cluster_id, incarnation))

    def start(
        self, cluster_id: bytes, incarnation: int, inherited: int | None = None
    ) -> tuple[Lender, RdmaRecord | None]:
        """Start a lender for TCP and RDMA. On the `inherited` socket of another process, it starts paused."""
        settings = self._settings
        lender = Lender.listen(
            host=settings.listen_host,
            port_first=settings.port_first,
            port_last=settings.port_last,
            cluster_id=cluster_id,
            # Read only now: a coordinator on this machine makes the secret when it first starts, maybe after this node.
            secret=config.require_secret(os.environ),
            name=settings.name,
            incarnation=incarnation,
            near=self._uses_ipc,
            say=self._remark,
            inherited=inherited,
        )
        rdma = _lend_rdma(lender, self._remark)
        _use_disk(lender, is_pinned=rdma is not None)
        return lender, rdma

    def serve(self, lender: Lender) -> None:
        """Serve the processes of this machine too, and resume the lender if it is paused."""
        if self._uses_ipc:
            _lend_ipc(lender, self._remark)
        lender.server.resume()

    def adapt(self, lender: Lender, rdma: RdmaRecord | None) -> NativeMemory:
        """Serve memory and objects through a lender, for the node's event loop."""
        self.serve(lender)
        marker = None
        if config.is_wildcard(lender.host):
            with contextlib.suppress(OSError):  # Without it, programs here use the announced address too.
                marker = mark_local_node(self._settings.name, lender.port)
        mint = functools.partial(secrets.randbits, 64)
        stock = (
            None if self._store is None else NativeStock(self._store, lender, mint=mint, now_ms=SystemClock().now_ms)
        )
        return NativeMemory(lender, stock, rdma, rdma_choice=rdma_choice(os.environ), marker=marker)


def _lend_rdma(lender: Lender, remark: Remark) -> RdmaRecord | None:
    """Lend over RDMA too, if the machine has a device. Raises if the configured device is missing."""
    state = prepare_rdma(rdma_choice(os.environ))
    if state.device is None:
        return None
    try:
        record = lender.lend_rdma()
    except NotSupported as error:
        remark(f"cannot use RDMA device {state.device}, so memory is lent over TCP only: {error}")
        return None
    remark(f"memory is lent over RDMA too ({state.device})")
    return record


def _lend_ipc(lender: Lender, remark: Remark) -> None:
    """Share memory directly with processes on this machine. If that fails, they use TCP like all others."""
    try:
        lender.lend_ipc()
    except WeftError as error:
        remark(f"memory cannot be shared directly with processes on this machine, so they use TCP too: {error}")


def _use_disk(lender: Lender, *, is_pinned: bool) -> None:
    """Keep the earlier content of regions on disk, and extents too, as `WEFT_LEND_TO_DISK` says.

    Without a folder there, all of it stays in memory. So do extents that an RDMA device pins.
    """
    choice = config.choice_of(os.environ, "WEFT_LEND_TO_DISK", ("auto", "off", "on"))
    with contextlib.suppress(Misconfigured):
        folder = config.make_directory(config.data_directory(os.environ))
        if folder == NO_DATA_DIRECTORY:
            folder = Path(tempfile.gettempdir())  # Other users share it, but these files have no names.
        lender.keep_undo_in(folder)
        if choice == "on" and not is_pinned:
            lender.keep_extents_in(folder)
        elif choice != "off":
            lender.spill_to(folder)
