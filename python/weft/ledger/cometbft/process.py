"""Supervises a `cometbft` process, which exits with this one and is restarted when it fails."""

import asyncio
import contextlib
import errno
import os
import signal
from functools import partial
from pathlib import Path
from typing import Final

from weft.ledger.cometbft import rpc
from weft.ledger.cometbft.abci import AbciService
from weft.ledger.cometbft.admission import Admission
from weft.ledger.cometbft.home import ABCI_SOCKET, RPC_SOCKET, dialled_by, node_id, peer_address
from weft.ledger.cometbft.interface import Application
from weft.ledger.cometbft.wal import WalPruner
from weft.model.chain import Chain, ChainMember
from weft.model.errors import Failed
from weft.model.remedy import with_remedy
from weft.runtime.child_process import end_with_parent
from weft.runtime.telemetry import Log

_STARTS_MAX: Final = 3
"""So many failures in a row, each soon after the start, do not go away by themselves."""
_STEADY_S: Final = 30.0
_RESTART_S: Final = 1.0
_SYNCING_S: Final = 0.1
_PEERS_S: Final = 2.0
"""How often missing members are dialled. CometBFT's own pauses grow to hours during a long partition."""
_LINE_BYTES_MAX: Final = 500
_HALTED: Final = b"CONSENSUS FAILURE"
"""After this line the process keeps running, but votes no more."""
_CAUSES: Final = (_HALTED, b"panic", b"ERROR:", b"Error ")


class CometBftProcess:
    """The CometBFT process of the member `own`, whose `home` has been written."""

    def __init__(self, program: str, home: Path, chain: Chain, own: ChainMember, log: Log) -> None:
        self.peer_count, self.is_syncing, self.has_failed = 0, True, False
        self._node_ids = [node_id(member) for member in chain.members]
        self._program, self._home, self._log = program, home, log
        self._admission = Admission([node_id(member) for member in chain.members if member != own])
        self._process: asyncio.subprocess.Process | None = None
        self._is_stalled = False
        self._dialled = dialled_by(chain, own)
        self._near_home = str(home)
        self._connections: set[asyncio.Task[None]] = set()

    async def run(self, application: Application) -> None:
        """As `CometBft.run`."""
        rejected: asyncio.Queue[bytes] = asyncio.Queue(1)

        def on_rejected(block_hash: bytes) -> None:
            with contextlib.suppress(asyncio.QueueFull):
                rejected.put_nowait(block_hash)

        service = AbciService(application, self._admission, on_rejected)
        failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                await service.serve(reader, writer)
            except Exception as error:
                if not failure.done():
                    failure.set_exception(error)

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._connections.add(task := asyncio.create_task(serve(reader, writer)))
            task.add_done_callback(self._connections.discard)

        descriptor = os.open(self._home, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        self._near_home = f"/proc/self/fd/{descriptor}"
        (self._home / ABCI_SOCKET).unlink(missing_ok=True)
        server = await asyncio.start_unix_server(accept, f"{self._near_home}/{ABCI_SOCKET}")
        jobs = self._supervise(), self._tend(application), self._watch_sync(), self._find_signers(application, rejected)
        tasks = [asyncio.create_task(job) for job in jobs]
        try:
            done, _ = await asyncio.wait([failure, *tasks], return_when=asyncio.FIRST_COMPLETED)
            for ended in done:
                ended.result()
        finally:
            for task in tasks:
                task.cancel()
            server.close()
            await asyncio.wait(tasks)
            await self._finish_calls()
            self._near_home = str(self._home)
            os.close(descriptor)

    async def broadcast(self, transaction: bytes) -> bool:
        """As `CometBft.broadcast`."""
        result = await rpc.call(f"{self._near_home}/{RPC_SOCKET}", "broadcast_tx_sync", rpc.Broadcast, tx=transaction)
        return result is not None and result.code == 0

    async def _supervise(self) -> None:
        now_s, failures = asyncio.get_running_loop().time, 0
        while True:
            began_s = now_s()
            cause = await self._run_once()
            if self._is_stalled:
                self._is_stalled = False
                self._log.warning("cometbft's block sync has stalled, and is restarted with other peers")
                await self._finish_calls()
                continue
            self.has_failed = True
            failures = 1 if now_s() - began_s > _STEADY_S else failures + 1
            if failures == _STARTS_MAX:
                raise Failed(self._explain(cause))
            self._log.warning("cometbft exited, and is restarted", reason=cause)
            await self._finish_calls()
            await asyncio.sleep(_RESTART_S)

    def _explain(self, cause: str) -> str:
        failure = f"cometbft keeps failing: {cause}"
        for number in (errno.ENOSPC, errno.EDQUOT):
            if os.strerror(number).lower() in cause:
                return with_remedy(failure, number, ends=True)
        remedy = f"delete {self._home}; this member then fetches the chain from the others"
        return f"{failure}. If its data is damaged, {remedy}"

    async def _run_once(self) -> str:
        """Run the process until it fails; returns why. It is always killed, since it must survive a crash anyway."""
        (self._home / RPC_SOCKET).unlink(missing_ok=True)
        try:
            process = self._process = await asyncio.create_subprocess_exec(
                *(self._program, "start", "--home", "."),
                cwd=self._home,
                env={},  # Variables that begin with CMT or TM would override the configuration.
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                start_new_session=True,
                preexec_fn=partial(end_with_parent, signal.SIGKILL, os.getpid()),
            )
        except OSError as error:
            return f"cannot run {self._program}: {error.strerror}"
        try:
            assert process.stdout is not None
            cause = await _read_cause(process.stdout)
        finally:
            self.peer_count, self.is_syncing = 0, True
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            status = await process.wait()
        return cause or f"exit status {status}"

    async def _finish_calls(self) -> None:
        """A commit of the exited process must end before the next one asks for the height."""
        if self._connections:
            await asyncio.wait(self._connections)

    async def _find_signers(self, application: Application, rejected: "asyncio.Queue[bytes]") -> None:
        """A proposal names its proposer, but CometBFT accepts any member's name there. That of the round has signed."""
        while True:
            block_hash = await rejected.get()
            consensus = await rpc.call(f"{self._near_home}/{RPC_SOCKET}", "consensus_state", rpc.Consensus)
            if consensus is not None and (signer := consensus.signer_of(block_hash)) in self._node_ids:
                application.blame(self._node_ids.index(signer))

    async def _watch_sync(self) -> None:
        """A process leaves block sync once, and never returns to it."""
        while True:
            if self.is_syncing:
                status = await rpc.call(f"{self._near_home}/{RPC_SOCKET}", "status", rpc.Status)
                self.is_syncing = status is None or status.sync_info.catching_up
            await asyncio.sleep(_SYNCING_S if self.is_syncing else _RESTART_S)

    def _end_stall(self, height: int, connected: set[str]) -> None:
        if not self.is_syncing:
            self._admission.end_sync()
        elif self._admission.needs_restart(height, connected, asyncio.get_running_loop().time()):
            assert self._process is not None, "it has responded"
            self._is_stalled = True
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()

    async def _tend(self, application: Application) -> None:
        """Dial the missing members, end a stalled sync, and prune the write-ahead log."""
        path, pruner = f"{self._near_home}/{RPC_SOCKET}", WalPruner(self._home)
        while True:
            network = await rpc.call(path, "net_info", rpc.Network)
            connected = set() if network is None else network.peer_ids
            self.peer_count = len(connected)
            if network is not None:  # It responds only after it has replayed its blocks to the application.
                self.has_failed = False
                pruner.prune(application.height)
                self._end_stall(application.height, connected)
            missing = [peer_address(member) for member in self._dialled if node_id(member) not in connected]
            if network is not None and missing:
                await rpc.call(
                    path, "dial_peers", object, peers=missing, persistent=False, unconditional=False, private=False
                )
            await asyncio.sleep(_PEERS_S if connected else _PEERS_S / 4)


async def _read_cause(output: asyncio.StreamReader) -> str:
    """Read the output until CometBFT exits or halts; returns the first line that names a fatal error."""
    cause, rest = b"", b""
    while _HALTED not in cause and (chunk := await output.read(1 << 16)):
        *lines, rest = (rest + chunk).split(b"\n")
        rest = rest[:_LINE_BYTES_MAX]
        for line in lines:
            if _HALTED in line[:_LINE_BYTES_MAX] or (not cause and line.startswith(_CAUSES)):
                cause = line[:_LINE_BYTES_MAX]
    return cause.decode(errors="replace")
