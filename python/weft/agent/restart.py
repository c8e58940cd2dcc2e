"""Restarts a node without losing its memory: the running process passes its extents to a new one.

    new process                        old process
    Request            ─────────►      stops its tasks, and unlocks the object store
    opens the store    ◄─────────      Step
    Step               ─────────►      pauses: borrowers wait in the backlog of the listening socket
    maps the extents   ◄─────────      State, with that socket and the extents' files
    Step               ─────────►
    serves             ◄─────────      Step, and exits

The last message decides. The old process serves again unless it has sent it, and the new one changes nothing until it
has received it, so at most one of them serves. If that one is killed, the memory is lost as in any crash.
`docs/internals/decisions/0037-lender-restart.md` has the reasons.
"""

import asyncio
import contextlib
import hmac
import os
import time
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from msgspec import Struct

from weft import config
from weft.agent.extent_plan import SavedHoldings
from weft.agent.memory_server import Memory, NativeMemory
from weft.agent.native_servers import NativeServers, Remark
from weft.agent.settings import NodeSettings
from weft.dataplane.lender import Lender
from weft.dataplane.rdma import RdmaRecord
from weft.model.errors import Failed, WeftError
from weft.model.ids import Incarnation
from weft.runtime.local_channel import LocalChannel, accept_own_user, listen_locally

FORMAT: Final = 2
"""Of `State`, including the native description. A later version must still read this one, and all before."""
_PAUSED_S: Final = 4.0
"""How long a lender stays paused for the new process: less than the 5 s that a page fault waits by default."""
_STORE_S: Final = 20.0
"""How long the new process may take to list the objects. Heartbeats pause meanwhile; 30 s mark a node offline."""
_OLD_PROCESS_S: Final = 40.0
"""How long the old process may take for a step. It finishes reservations and object transfers."""
_UNLOCK_PAUSES_S: Final = (0.1, 0.4, 1.5, 3.0)
"""A new process that has failed may still hold the store's lock."""


class Request(Struct, frozen=True):
    """The formats that the new process reads, and the address at which it would listen."""

    formats: tuple[int, ...]
    listen_host: str


class Step(Struct, frozen=True):
    """The sender has done its next step, unless it has a `refusal`."""

    refusal: str | None = None


class State(Struct, frozen=True):
    """An incarnation. Its first file is the listening socket, and `extents` refers to the others."""

    format: int
    incarnation: Incarnation
    holdings: SavedHoldings | None
    extents: bytes


class Running(NamedTuple):
    """An incarnation that serves in this process. It has `holdings` after a restart, also a failed one."""

    cluster_id: str
    incarnation: Incarnation
    memory: Memory
    holdings: SavedHoldings | None


class Restart:
    """Both sides of a restart. If it `replaces`, this process begins as the new one."""

    def __init__(self, settings: NodeSettings, servers: NativeServers, remark: Remark, *, replaces: bool) -> None:
        self.replaces = replaces
        self._settings, self._servers, self._remark = settings, servers, remark

    async def take_over(self, cluster_id: str, is_stopped: Callable[[], bool]) -> Running:
        """Continue the incarnation of the running process. Raises Failed, and that process then continues itself."""
        self.replaces, name = False, self._settings.name
        try:
            state, lender, rdma = await asyncio.to_thread(self._receive, cluster_id, is_stopped)
        except ConnectionRefusedError:
            raise Failed(
                f"no node {name} of this cluster can be replaced on this machine: it is not running, or is being "
                "replaced; start it without --replace"
            ) from None
        except OSError as error:
            raise Failed(f"cannot replace node {name}: {error.strerror or error}; see that node's output") from error
        return Running(cluster_id, state.incarnation, self._servers.adapt(lender, rdma), state.holdings)

    async def await_successor(self, cluster_id: str, pause: Callable[[], Awaitable[bool]]) -> LocalChannel:
        """Return when a new process has asked to take over, and `pause` has succeeded. Raises OSError."""
        with listen_locally(self._socket_name(cluster_id)) as listener:
            while True:
                successor = await accept_own_user(listener)
                with contextlib.suppress(OSError), contextlib.ExitStack() as refused:
                    refused.callback(successor.close)
                    refusal = self._refusal(await asyncio.to_thread(successor.receive, Request, _PAUSED_S))
                    if refusal is None and await pause():
                        refused.pop_all()
                        return successor
                    successor.send(Step(refusal or "it is busy or shutting down; try again"), _PAUSED_S)

    async def hand_over(self, successor: LocalChannel, running: Running) -> Running:
        """Pass the incarnation on, and exit. Returns only if the new process has failed."""
        memory = running.memory
        assert isinstance(memory, NativeMemory), "these servers have started it"
        lender = await memory.detach()
        try:
            with successor:
                await asyncio.to_thread(self._send, successor, lender, running)
        except Exception as error:  # Whatever went wrong, the memory must be served again.
            self._remark(f"the restart has failed, so this process continues: {error}")
        # The node finds its RDMA device again, as after a failure of that.
        await asyncio.to_thread(lender.drop_rdma)
        self._servers.serve(lender)
        await self._reopen_store()
        return running._replace(memory=self._servers.adapt(lender, None))

    def _refusal(self, request: Request) -> str | None:
        if FORMAT not in request.formats:
            return "the new process is of an earlier version; to downgrade, stop the node and start it again"
        if request.listen_host != self._settings.listen_host:
            return (
                f"it listens on {self._settings.listen_host}, which a restart keeps; pass the same --listen and --host"
            )
        return None

    def _send(self, successor: LocalChannel, lender: Lender, running: Running) -> None:
        self._servers.close_store()
        successor.send(Step(), _PAUSED_S)
        successor.receive(Step, _STORE_S)
        deadline_s = time.monotonic() + _PAUSED_S

        def left_s() -> float:
            return max(deadline_s - time.monotonic(), 0.01)

        listener, extents, files = lender.server.pause()
        lender.forwarder.drain(left_s())  # The new process would not know what the other replicas lack.
        successor.send(State(FORMAT, running.incarnation, running.holdings, extents), left_s(), [listener, *files])
        successor.receive(Step, left_s())
        successor.send(Step(), left_s())
        # An orderly exit would free parts of the files that the successor has now.
        os._exit(0)

    def _receive(self, cluster_id: str, is_stopped: Callable[[], bool]) -> tuple[State, Lender, RdmaRecord | None]:
        with LocalChannel.connect(self._socket_name(cluster_id)) as old:
            if old.peer_user != os.geteuid():
                raise Failed(f"node {self._settings.name} runs as user {old.peer_user}; replace it as that user")
            old.send(Request(tuple(range(1, FORMAT + 1)), self._settings.listen_host), _OLD_PROCESS_S)
            if (refusal := old.receive(Step, _OLD_PROCESS_S).refusal) is not None:
                raise Failed(f"cannot replace node {self._settings.name}: {refusal}")
            self._servers.open_store()
            old.send(Step(), _OLD_PROCESS_S)
            state = old.receive(State, _OLD_PROCESS_S)
            lender, rdma = self._servers.start(bytes.fromhex(cluster_id), state.incarnation, old.files[0])
            lender.server.inherit(state.extents, old.files[1:])
            if is_stopped():
                raise Failed(f"the restart of node {self._settings.name} was cancelled; the old process continues")
            old.send(Step(), _OLD_PROCESS_S)
            old.receive(Step, _OLD_PROCESS_S)
        self._servers.serve(lender)
        self._remark(f"this process has replaced process {old.peer_process}, and has its memory")
        return state, lender, rdma

    async def _reopen_store(self) -> None:
        for pause_s in (*_UNLOCK_PAUSES_S, None):
            try:
                return await asyncio.to_thread(self._servers.open_store)
            except WeftError as error:
                if pause_s is None:
                    self._remark(f"this node serves no objects until its next restart: {error}")
            await asyncio.sleep(pause_s or 0)
        return None

    def _socket_name(self, cluster_id: str) -> str:
        """Only a process with the same secret, cluster and node name finds the socket."""
        subject = f"weft restart {cluster_id} {self._settings.name}".encode()
        # The oldest one, so that the name outlasts a rotation.
        secret = config.read_keyring(config.keyring_directory(os.environ), config.require_secret(os.environ)).secrets[0]
        return "weft-node-" + hmac.digest(secret, subject, "sha256").hex()[:32]
