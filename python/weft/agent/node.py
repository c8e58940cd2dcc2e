"""The node process: joins the cluster, lends memory and stores objects until stopped, and leaves.

An *incarnation* is one run of the memory server, with the extents that it holds and the heartbeats that report them. It
goes on while the coordinator is away, and if the node was removed from the cluster, it joins again. It ends with the
process, unless a new process takes it over (`weft.agent.restart`), and when an operator bans the machine. A new one
begins if the URL leads to another cluster, but only on a node that holds no extent: the others wait for their own.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec import structs

from weft.agent.abandoned_regions import watch_abandoned
from weft.agent.engines import Engines
from weft.agent.extent_plan import Holdings
from weft.agent.extent_worker import ReservationWorker
from weft.agent.gpu_meter import GpuReading
from weft.agent.heartbeats import AnotherClusterError, FlowRunner, HeartbeatSender
from weft.agent.load import Load
from weft.agent.membership import check_admitted, find_or_found, join, leave
from weft.agent.memory_server import Listen, Memory
from weft.agent.memory_watch import MemoryWatch, ReadMemory
from weft.agent.migration import migrate
from weft.agent.node_keyring import NodeKeyring
from weft.agent.objects.worker import ObjectWorker
from weft.agent.restart import Restart, Running
from weft.agent.rtt_probe import RttProbe
from weft.agent.settings import NodeSettings
from weft.agent.sleep_watch import PowerState, watch_sleep
from weft.agent.status_log import StatusLog
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import Flow
from weft.api.client.interfaces import AsyncClock, AsyncHttp, Rng
from weft.client.connection.announced_address import ADDRESS_CHECK_MS
from weft.config import join_address
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transport_selection import TRANSPORT_CHECK_MS
from weft.model.constants import DRAIN_MS_MAX, WAIT_MS_MAX
from weft.model.errors import (
    ClusterNotFound,
    IncarnationRetired,
    Misconfigured,
    NodeBanned,
    NodeNotFound,
    Unauthorized,
    WeftError,
)
from weft.model.ids import Incarnation, NodeId
from weft.model.sizes import format_size
from weft.runtime.local_channel import LocalChannel
from weft.runtime.restarting import Work, keep_running, start_background
from weft.runtime.waiting import wait_for_first

# The timeout of one request. It is short, because the node repeats requests anyway and should report soon that the
# coordinator does not answer.
_REQUEST_S = 2.0
# How long a leaving node waits for the coordinator. If the request is lost, the coordinator notices the missing
# heartbeats.
_LEAVE_S = 2.0
# The first pause between attempts to reach a coordinator that is away. It is short, in case that only restarts.
_PAUSE_FIRST_S = 0.1
# The pause doubles up to half the time after which a node counts as silent.
_PAUSE_LONGEST_S = 5.0
# A new process takes over only if it reaches the coordinator within this time, which covers a failover.
_REPLACE_S = 15.0
# How soon a removed machine notices that it may join again.
_BANNED_S = 2.0
_HEARTBEATS = "sending heartbeats"
# The errors that callers handle, or that end an incarnation whatever it holds.
_FINAL = (ClusterNotFound, IncarnationRetired, NodeBanned, NodeNotFound)


class Agent:
    """One process of `weft node`. Its clock, network, memory server and random source are arguments."""

    def __init__(
        self,
        settings: NodeSettings,
        *,
        token: str | None,
        http: AsyncHttp,
        listen: Listen,
        clock: AsyncClock,
        rng: Rng,
        status_log: StatusLog,
        read_token: Callable[[], str | None] | None = None,
        watch_engines: Callable[..., Engines] = Engines,
        read_load: Callable[[], Load | None] = lambda: None,
        read_gpus: Callable[[], tuple[GpuReading, ...]] = tuple,
        find_host: Callable[[], str] | None = None,
        find_abandoned: Callable[[], Sequence[str]] | None = None,
        read_memory: ReadMemory | None = None,
        power: PowerState | None = None,
        now_ms: Callable[[], int] = lambda: 0,
        restart: Restart | None = None,
        keyring: NodeKeyring | None = None,
    ) -> None:
        """`find_host` returns the address at which others reach this machine now. Without it, that never changes.

        `find_abandoned` lists what killed programs of this machine have left attached. Without `read_memory`, the node
        always offers all that it may lend. `power` tells when the machine is about to sleep or shut down.
        `now_ms` is the wall clock, for people.
        """
        self._restart = restart
        self._keyring = keyring
        self._power = power
        self._now_ms = now_ms
        self._read_memory = read_memory
        self._find_host = find_host
        self._find_abandoned = find_abandoned
        self._read_gpus = read_gpus
        self._read_load = read_load
        self._watch_engines = watch_engines
        self._read_token = read_token
        self._settings = settings
        self._coordinator = CoordinatorApi(token, _REQUEST_S)
        self._token = token
        self._runner = FlowRunner(http, clock, rng)
        self._listen = listen
        self._clock = clock
        self._rng = rng
        self._status_log = status_log
        self._pause_s = _PAUSE_FIRST_S
        self._announced = False
        self._joining = False
        self._rdma: RdmaRecord | None = None
        self._holdings = Holdings()
        self._forced = asyncio.Event()
        self.has_lost_data = False
        """Whether it has left with extents that no other node has."""

    async def run(self, stop: asyncio.Event, forced: asyncio.Event | None = None) -> None:
        """Run until `stop` is set, then leave the cluster; with `forced`, at once. Raises what no retry can fix."""
        self._forced = forced or self._forced
        stopped = asyncio.ensure_future(stop.wait())
        try:
            while not stop.is_set():
                try:
                    await self._run_incarnation(stopped)
                except AnotherClusterError:
                    self._status_log.remark(
                        "the coordinator now runs a different cluster; joining it with a new incarnation"
                    )
                except NodeBanned as error:
                    await wait_for_first(self._await_admission(error), stop.wait())
        finally:
            stopped.cancel()

    async def _await_admission(self, ban: NodeBanned) -> None:
        """Stay out of the cluster. Exiting would only make a supervisor start this process again."""
        if self._joining:
            self._joining = False
            await self._leave(Holdings())  # A node that lends nothing is refused only after it has registered.
        self._status_log.remark(ban.message)
        self._announced = False
        while True:
            await self._clock.sleep(_BANNED_S)
            with contextlib.suppress(WeftError):
                if self._keyring is not None:
                    await self._keyring.reload()
                key = await self._machine_key()
                return await self._runner.ask(check_admitted(self._coordinator, self._settings.name, key))

    async def _machine_key(self) -> str:
        return "" if self._keyring is None else await self._keyring.machine_key()

    async def _run_incarnation(self, stopped: "asyncio.Future[Any]") -> None:
        """Run one incarnation, from listening to leaving."""
        running = await self._begin(stopped)
        try:
            while running is not None and (restart := await self._serve(running, stopped)) is not None:
                assert self._restart is not None, "it has accepted the successor"
                running = await self._restart.hand_over(*restart)
        finally:
            self._holdings = Holdings()
            if running is not None:
                await running.memory.close()

    async def _begin(self, stopped: "asyncio.Future[Any]") -> Running | None:
        """Take over the incarnation of a running process, or join with a new one. None if the node is stopped first."""
        if self._restart is not None and self._restart.replaces:
            cluster = await self._runner.ask(CoordinatorApi(self._token, _REPLACE_S).cluster(members=False))
            await self._update_address()
            return None if stopped.done() else await self._restart.take_over(cluster.cluster_id, stopped.done)
        incarnation = Incarnation(self._rng.getrandbits(63) + 1)
        entering = asyncio.ensure_future(self._join(incarnation))
        await asyncio.wait((entering, stopped), return_when=asyncio.FIRST_COMPLETED)
        if not entering.done():
            entering.cancel()
            await asyncio.wait((entering,))
            if self._joining:
                await self._leave(Holdings())
            return None
        cluster_id, memory = entering.result()
        return Running(cluster_id, incarnation, memory, None)

    async def _serve(self, running: Running, stopped: "asyncio.Future[Any]") -> tuple[LocalChannel, Running] | None:
        """Run the node's tasks until it has left, or until a successor is to get what this returns."""
        cluster_id, incarnation, memory, saved = running
        self._holdings = Holdings(saved)
        settings, holdings = self._settings, self._holdings
        reservation_worker = ReservationWorker(
            holdings, memory, lend_bytes=settings.lend_bytes, clock=self._clock, status_log=self._status_log
        )
        engines = self._engines(reservation_worker)
        rtt_probe = RttProbe(
            memory,
            own_id=settings.name,
            clock=self._clock,
            status_log=self._status_log,
            on_news=reservation_worker.changed.set,
        )
        object_worker = self._object_worker(memory, reservation_worker, rtt_probe)
        heartbeats = HeartbeatSender(
            cluster_id=cluster_id,
            node_id=settings.name,
            incarnation=incarnation,
            lend_bytes=settings.lend_bytes,
            holdings=holdings,
            memory=memory,
            reservation_worker=reservation_worker,
            rtt_probe=rtt_probe,
            coordinator=self._coordinator,
            runner=self._runner,
            clock=self._clock,
            object_worker=object_worker,
            engines=engines,
            read_load=self._read_load,
            wait_ms_max=WAIT_MS_MAX if settings.cloud is None else min(WAIT_MS_MAX, 1_000 * settings.cloud.heartbeat_s),
        )
        tasks: dict[str, Work] = {}
        if object_worker is not None:
            tasks |= {"repairing objects": object_worker.run_tasks, "scrubbing": object_worker.scrub}
        if engines is not None:
            tasks["watching engines"] = engines.watch
        tasks |= await self._watches(memory, holdings, heartbeats, reservation_worker)
        tasks |= {
            _HEARTBEATS: partial(self._send_heartbeats, heartbeats, running),
            "fencing": reservation_worker.run_fences,
            "reserving extents": reservation_worker.run_reservations,
            "copying extents": reservation_worker.run_copies,
            "probing peers": rtt_probe.run,
        }
        if self._keyring is not None:
            tasks["following the secret"] = partial(
                self._keyring.run, lambda report: self._runner.ask(self._coordinator.report_keyring(report))
            )
        ready_to_go = asyncio.ensure_future(self._drained(stopped, memory, heartbeats, engines))
        successor = asyncio.Future[LocalChannel]()
        if self._restart is not None:
            tasks["awaiting a restart"] = partial(
                self._await_successor, successor, cluster_id, reservation_worker, stopped
            )
        await self._run_until([ready_to_go, successor], tasks)
        if not successor.cancelled():
            await reservation_worker.give_up_copies()
            return successor.result(), running._replace(holdings=holdings.save())
        if stopped.done():
            await self._leave(holdings)
        return None

    async def _await_successor(
        self,
        successor: "asyncio.Future[LocalChannel]",
        cluster_id: str,
        reservation_worker: ReservationWorker,
        stopped: "asyncio.Future[Any]",
    ) -> None:
        """Set `successor` when a new process wants to take over and no step is under way. A leaving node refuses it."""
        assert self._restart is not None, "only then is this task started"

        async def pause() -> bool:
            return not stopped.done() and await reservation_worker.pause()

        successor.set_result(await self._restart.await_successor(cluster_id, pause))

    async def _watches(
        self, memory: Memory, holdings: Holdings, heartbeats: HeartbeatSender, reservation_worker: ReservationWorker
    ) -> dict[str, Work]:
        """The tasks that follow changes of this machine: its devices, address, programs, free memory and power."""
        tasks: dict[str, Work] = {}
        if memory.looks_for_rdma:
            tasks["watching the RDMA device"] = partial(self._watch_rdma, memory)
        if self._find_host is not None:
            tasks["watching the address"] = partial(self._watch_address, memory, heartbeats)
        if self._find_abandoned is not None:
            tasks["watching for killed programs"] = partial(
                watch_abandoned, self._find_abandoned, self._coordinator, self._runner, self._clock
            )
        if self._read_memory is not None and (lend_bytes := self._settings.lend_bytes):
            watch = MemoryWatch(
                self._read_memory,
                lend_bytes=lend_bytes,
                holdings=holdings,
                memory=memory,
                heartbeats=heartbeats,
                power=self._power,
                clock=self._clock,
                now_ms=self._now_ms,
                status_log=self._status_log,
                on_share=reservation_worker.set_most if self._settings.lends_share else None,
            )
            # The first heartbeat must not offer memory that programs use.
            await watch.look()
            tasks["watching free memory"] = watch.run
        if self._power is not None:
            tasks["watching for suspend"] = partial(
                watch_sleep, self._power, holdings, heartbeats, self._clock, self._status_log
            )
        return tasks

    async def _drained(
        self, stopped: "asyncio.Future[Any]", memory: Memory, heartbeats: HeartbeatSender, engines: Engines | None
    ) -> None:
        """Return when the node may leave: its regions' memory has moved to others, and its engines are idle.

        What if the coordinator does not learn that this node is draining, the memory does not fit elsewhere, or an
        engine does not finish? Every wait has a deadline, and then the node leaves anyway.
        """
        await asyncio.wait((stopped,))
        if self._holdings.reserved_bytes and (drain_ms := self._settings.drain_ms):
            migrating = migrate(self._holdings, heartbeats, memory, drain_ms / 1_000, self._clock, self._status_log)
            await wait_for_first(migrating, self._forced.wait())
        if engines is None:
            return
        heartbeats.drain()
        await wait_for_first(self._clock.sleep(_LEAVE_S), heartbeats.draining_acknowledged.wait())
        await wait_for_first(self._clock.sleep(DRAIN_MS_MAX / 1_000), engines.until_idle(), self._forced.wait())

    async def _join(self, incarnation: Incarnation) -> tuple[str, Memory]:
        """Find or found the cluster, start the memory server for it, and register with the server's port."""
        while True:
            try:
                return await self._join_once(incarnation)
            except ClusterNotFound, NodeNotFound:
                # The cluster was destroyed, or this node removed from it, while the node was joining. Start again.
                await self._clock.sleep(_PAUSE_FIRST_S)

    async def _join_once(self, incarnation: Incarnation) -> tuple[str, Memory]:
        cluster = await self._retry(lambda: find_or_found(self._coordinator, self._settings.cluster_name))
        if key := await self._machine_key():
            await self._retry(lambda: check_admitted(self._coordinator, self._settings.name, key))
        memory = await self._listen(bytes.fromhex(cluster.cluster_id), incarnation)
        self._rdma = memory.rdma
        self._joining = True
        await self._update_address()
        try:
            await self._retry(lambda: join(self._coordinator, self._settings, memory.port, incarnation, memory.rdma))
        except BaseException:
            await memory.close()
            raise
        return cluster.cluster_id, memory

    def _engines(self, reservation_worker: ReservationWorker) -> Engines | None:
        """The watcher of this machine's engines in the cloud profile. In the home profile the coordinator does that."""
        if self._settings.cloud is None:
            return None
        return self._watch_engines(
            self._settings.cloud,
            changed=reservation_worker.changed.set,
            clock=self._clock,
            remark=self._status_log.remark,
            read_gpus=self._read_gpus,
        )

    def _object_worker(
        self, memory: Memory, reservation_worker: ReservationWorker, rtt_probe: RttProbe
    ) -> ObjectWorker | None:
        """The worker for this node's object store, or None."""
        stock, settings = memory.stock, self._settings
        if stock is None:
            return None

        def address_of(node_id: NodeId) -> tuple[str, int] | None:
            address = rtt_probe.peers.addresses.get(node_id)
            return (address.host, address.port) if address is not None else None

        return ObjectWorker(
            stock,
            changed=reservation_worker.changed.set,
            address_of=address_of,
            clock=self._clock,
            status_log=self._status_log,
            scrub_bytes_per_s=settings.scrub_bytes_per_s,
            scrub_every_ms=settings.scrub_every_ms,
        )

    async def _send_heartbeats(self, heartbeats: HeartbeatSender, running: Running) -> None:
        cluster_id, port = running.cluster_id, running.memory.port
        if running.holdings is not None:
            # The RDMA endpoint is another one after a restart.
            self._rdma = running.memory.rdma
            await self._publish(port)
        wait_ms = 0
        while True:
            try:
                reply = await heartbeats.beat(wait_ms) if wait_ms == 0 else await heartbeats.beat()
            except AnotherClusterError:
                await self._await_own_cluster(cluster_id)
            except NodeNotFound:
                if await self._await_own_cluster(cluster_id):
                    self._status_log.remark(f"node {self._settings.name} was removed from the cluster; rejoining")
                    await self._join_again(port)
            except ClusterNotFound:
                if self._settings.cloud is not None and self._settings.cloud.registers:
                    # The node API has no clusters: registering is enough, as after a coordinator's restart.
                    self._status_log.remark(
                        f"the coordinator has no nodes; registering node {self._settings.name} again"
                    )
                    await self._join_again(port)
                else:
                    await self._wait_for_cluster(cluster_id)
                    await self._join_again(port)
            except WeftError as error:
                await self._pause_after(error)
            else:
                wait_ms = 1
                if reply is None:
                    continue
                if self._keyring is not None:
                    self._keyring.notice(reply.keyring_version)
                self._recovered()
                self._announce(port)

    async def _watch_rdma(self, memory: Memory) -> None:
        """Watch this machine's RDMA device, and register each change, so that peers begin or stop to use it."""
        while True:
            await self._clock.sleep(TRANSPORT_CHECK_MS / 1_000)
            record, happened = await memory.find_rdma()
            if record == self._rdma:
                continue
            self._rdma = record
            self._status_log.remark(happened)
            await self._publish(memory.port)

    async def _watch_address(self, memory: Memory, heartbeats: HeartbeatSender) -> None:
        """Watch this machine's address, and register each change, so that peers and programs follow it."""
        while True:
            await self._clock.sleep(ADDRESS_CHECK_MS / 1_000)
            before = self._settings.host
            if not await self._update_address():
                continue
            self._status_log.remark(f"this machine's address is now {self._settings.host}, no longer {before}")
            await self._publish(memory.port)
            # The connection of the waiting heartbeat still has the old address, so no answer may arrive.
            heartbeats.send_now()

    async def _publish(self, port: int) -> None:
        """Register the current endpoint. A node that was removed meanwhile does so when it joins again."""

        def flow() -> Flow[object]:
            return self._coordinator.publish_endpoint(self._settings.name, self._settings.host, port, self._rdma)

        async def publish() -> None:
            with contextlib.suppress(ClusterNotFound, NodeNotFound):
                await self._retry(flow)

        # Restarting the caller would not do, since it has noted the change already.
        await keep_running("registering the endpoint", publish, self._status_log.failure)

    async def _update_address(self) -> bool:
        """Look for the address to announce, and return whether it is another one. Without a network it stays."""
        if self._find_host is None:
            return False
        try:
            found = await asyncio.to_thread(self._find_host)
        except Misconfigured:
            return False
        is_new = found != self._settings.host
        self._settings = structs.replace(self._settings, host=found)
        return is_new

    async def _join_again(self, port: int) -> None:
        """Join again with this incarnation. If the node is removed again meanwhile, the next heartbeat shows it."""
        with contextlib.suppress(ClusterNotFound, NodeNotFound):
            await self._retry(lambda: join(self._coordinator, self._settings, port, rdma=self._rdma))

    async def _find_cluster_id(self) -> str | None:
        """The cluster that the coordinator has now, if any."""
        try:
            return (await self._retry(lambda: self._coordinator.cluster(members=False))).cluster_id
        except ClusterNotFound:
            return None

    async def _await_own_cluster(self, cluster_id: str) -> bool:
        """Wait while the coordinator has another cluster, as after a start on the wrong data directory.

        Returns whether there was nothing to wait for. Raises AnotherClusterError if this node has nothing to lose.
        """
        if (found := await self._find_cluster_id()) in (cluster_id, None):
            return found is not None
        if not self._holdings.reserved_bytes:
            raise AnotherClusterError
        self._status_log.remark(
            f"the coordinator now runs a different cluster, and this node keeps its "
            f"{format_size(self._holdings.reserved_bytes)} of regions; start the coordinator with its previous data "
            "directory and WEFT_JOURNAL, or restart this node to discard them"
        )
        while await self._find_cluster_id() != cluster_id:
            await self._clock.sleep(_PAUSE_LONGEST_S / 5)
        self._status_log.remark("the coordinator runs this node's cluster again")
        return False

    async def _wait_for_cluster(self, cluster_id: str) -> None:
        """Wait until the coordinator has this node's cluster. This node must not found it by itself."""
        self._status_log.remark(
            "the coordinator has no cluster. If it was started on the wrong data directory, start it on the previous "
            "one; if the cluster was destroyed, start `weft node` on any machine, or restart this node"
        )
        while await self._find_cluster_id() is None:
            await self._clock.sleep(_PAUSE_LONGEST_S / 5)
        if await self._await_own_cluster(cluster_id):
            self._status_log.remark("the coordinator has a cluster again, and this node is joining it")

    async def _retry[T](self, flow: Callable[[], Flow[T]]) -> T:
        """Run a flow, and repeat it while the coordinator is away. Raises errors that waiting cannot fix."""
        while True:
            try:
                result = await self._runner.ask(flow())
            except WeftError as error:
                await self._pause_after(error)
            else:
                self._recovered()
                return result

    async def _pause_after(self, error: WeftError) -> None:
        """Pause after a temporary error, longer each time. Raises any other error.

        If the token of a node that has joined is refused, the token may have been replaced: read it again and retry.
        A node that holds extents retries whatever a coordinator with wrong settings may cause.
        """
        if isinstance(error, Unauthorized) and self._announced and self._read_token is not None:
            self._coordinator.use_token(self._read_token())
        elif not error.temporary and (not self._holdings.reserved_bytes or isinstance(error, _FINAL)):
            raise error
        self._status_log.begin(f"{error}; trying again until it answers")
        pause_s, self._pause_s = self._pause_s, min(2 * self._pause_s, _PAUSE_LONGEST_S)
        # Of a random length, so that not all nodes come back at once.
        await self._clock.sleep(pause_s * (0.5 + 0.5 * self._rng.random()))

    def _recovered(self) -> None:
        self._pause_s = _PAUSE_FIRST_S
        self._status_log.end("the coordinator is responding again")

    def _announce(self, port: int) -> None:
        if not self._announced:
            self._announced = True
            where = join_address(self._settings.host, port)
            self._status_log.announce(
                f"weft node {self._settings.name} lending {format_size(self._settings.lend_bytes)} at {where}"
            )

    async def _leave(self, holdings: Holdings) -> None:
        lost = holdings.regions_held()
        if lost:
            self.has_lost_data = True
            named = ", ".join(f"{name} ({count})" for name, count in sorted(lost.items()))
            self._status_log.remark(f"node {self._settings.name} is leaving; regions that lose extents: {named}")
        try:
            await self._runner.ask(leave(self._coordinator, self._settings, _LEAVE_S))
        except NodeNotFound, ClusterNotFound:
            pass
        except WeftError as error:
            self._status_log.remark(f"could not notify the coordinator that this node is leaving: {error}")

    async def _run_until(self, ends: Sequence["asyncio.Future[Any]"], tasks: Mapping[str, Work]) -> None:
        """Run tasks until one of the `ends` is done or the coordinator refuses its heartbeats, then cancel them all.

        A task that fails otherwise is restarted, because the lent memory would be lost with the process.
        """
        refusals = (WeftError, AnotherClusterError)
        running: list[asyncio.Future[Any]] = [
            start_background(name, work, self._status_log.failure, fatal=refusals if name == _HEARTBEATS else ())
            for name, work in tasks.items()
        ]
        try:
            await asyncio.wait([*running, *ends], return_when=asyncio.FIRST_COMPLETED)
            for task in running:
                if task.done():
                    task.result()
        finally:
            for task in (*running, *ends):
                task.cancel()
            await asyncio.wait([*running, *ends])
