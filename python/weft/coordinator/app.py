"""Assembles the coordinator: state, writer, heartbeats, timers and request handlers, around ports given as arguments.

The clock, the random source, the journal and the network are chosen by `__main__`, by the tests and by the simulator.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import cast

from weft import __version__
from weft.api.routes import ROUTES
from weft.api.server import CrossOriginGuard, Gate, Handler, Service, build_app
from weft.api.server.asgi import ASGIApp
from weft.coordinator.chain.agreed_clock import AgreedClock
from weft.coordinator.chain.backend import ChainBackend, ChainPorts
from weft.coordinator.chain.member import Member
from weft.coordinator.chain.requests import format_secret
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.committee.receipt_signing import CommitteePorts, Receipts
from weft.coordinator.handlers.array_rows import ArrayRowHandlers
from weft.coordinator.handlers.arrays import ArrayHandlers
from weft.coordinator.handlers.attachments import AttachmentHandlers
from weft.coordinator.handlers.attributes import AttributeHandlers
from weft.coordinator.handlers.caches import CacheHandlers
from weft.coordinator.handlers.chain import ChainHandlers
from weft.coordinator.handlers.cluster import ClusterHandlers
from weft.coordinator.handlers.coordinators import CoordinatorHandlers
from weft.coordinator.handlers.endpoints import EndpointHandlers
from weft.coordinator.handlers.engine_nodes import PoolNodeHandlers
from weft.coordinator.handlers.events import EventHandlers
from weft.coordinator.handlers.heartbeats import HeartbeatHandlers
from weft.coordinator.handlers.items import ItemHandlers
from weft.coordinator.handlers.ledger import AvailabilityHandlers
from weft.coordinator.handlers.metrics import MetricsHandlers
from weft.coordinator.handlers.names import NameHandlers
from weft.coordinator.handlers.nodes import NodeHandlers
from weft.coordinator.handlers.objects import ObjectHandlers
from weft.coordinator.handlers.overview import OverviewHandlers
from weft.coordinator.handlers.placement import JobHandlers, PlacementHandlers
from weft.coordinator.handlers.quotas import QuotaHandlers
from weft.coordinator.handlers.ranges import RangeHandlers
from weft.coordinator.handlers.receipts import ReceiptHandlers
from weft.coordinator.handlers.regions import RegionHandlers
from weft.coordinator.handlers.secret import SecretHandlers
from weft.coordinator.handlers.state import StateHandlers
from weft.coordinator.handlers.trouble_metrics import TroubleMetrics
from weft.coordinator.health.regions import Judge
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.cluster_totals import Totals
from weft.coordinator.liveness.departure_watch import DepartureWatch
from weft.coordinator.liveness.distances import Distances
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.lapsed_attachments import LapsedAttachments
from weft.coordinator.liveness.last_use import LastUse
from weft.coordinator.liveness.leases import Leases
from weft.coordinator.liveness.node_log_lines import NodeEventLog
from weft.coordinator.liveness.page_heat import PageHeat
from weft.coordinator.liveness.peer_lists import PeerLists
from weft.coordinator.liveness.placement_nodes import Roster
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.liveness.replay_guard import ReplayGuard
from weft.coordinator.liveness.stall_detector import PULSE_MS_MAX, StallDetector
from weft.coordinator.liveness.sweep import Sweep
from weft.coordinator.machines import Machines
from weft.coordinator.options import LogStorage, Options
from weft.coordinator.repair.extent_moves import Moves
from weft.coordinator.repair.extent_replicas import Extents
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.request_ids import RequestIds
from weft.coordinator.scheduling.coordinator_engines import SharedEngines
from weft.coordinator.scheduling.ready_engines import Bindings
from weft.coordinator.scheduling.session_slots import Jobs
from weft.coordinator.scheduling.waiting_jobs import Admission, AdmissionQueue
from weft.coordinator.write_watch import WatchedJournal, write_trouble
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.command_queue import CommandQueue
from weft.coordinator.writer.follower_requests import answer_from_state
from weft.coordinator.writer.journal_backend import JournalBackend
from weft.coordinator.writer.leader_election import LeaderElection
from weft.coordinator.writer.snapshots import Snapshots
from weft.coordinator.writer.writer import Writer
from weft.ledger.availability.service import LogAvailability
from weft.ledger.core.engine_choice import Strategy
from weft.ledger.core.silent_nodes import NodeTimeouts
from weft.ledger.journal import Journal
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.errors import Failed
from weft.model.grant import http_token
from weft.model.keyring import secret_id, serial_of
from weft.model.url_redaction import redact
from weft.runtime.interfaces import Clock, Random
from weft.runtime.restarting import Work, start_background
from weft.runtime.telemetry import Log, Metrics

_LEFT_OUT_S = 1.0
"""Shorter than the last phases of a rotation, so that no coordinator with the old secret outlasts it."""
_FOLLOWER_GRACE_MS = 2**52
"""Longer than any silence: followers receive no heartbeats, so they must not time nodes out."""


class Coordinator:
    """One coordinator. Call `start` before the first request to `app`, and `stop` after the last one."""

    def __init__(
        self,
        storage: LogStorage,
        options: Options,
        keys: ClusterKeys,
        clock: Clock,
        random: Random,
        log: Log,
        *,
        committee: CommitteePorts | None = None,
        stopwatch: Callable[[], float] | None = None,
    ) -> None:
        """Without `committee`, this coordinator signs no receipts.

        `stopwatch` returns seconds with a finer resolution than the clock. Without it, durations below 1 ms count as 0.
        """
        self.keys = keys
        self._storage, self._options, self._limits = storage, options, options.limits
        agreed = AgreedClock(clock)
        clock = clock if storage.chain is None else agreed
        self._clock, self._random, self._log = clock, random, log
        self._journal = AuthenticatedJournal(
            storage.journal, lambda: keys.keyring, is_shared=storage.shared is not None
        )
        self._watched = WatchedJournal(self._journal, clock, log)
        self._ids = RequestIds(random.draw(16))
        self.gate = Gate(
            options.tokens, trusts_own_user=options.trusts_own_user, loopback_exempt=options.loopback_exempt
        )
        self.metrics = Metrics()
        self._changes = Changes(clock)
        # Each piece uses those before it.
        self._keep_reports(options.admission)
        self.writer = Writer(
            log, self.metrics, CommandQueue(self.metrics, self._limits.queue_max, self._limits.append_ms_max)
        )
        self.backend: JournalBackend | ChainBackend
        self._election: LeaderElection | Member | None
        self.member: Member | None = None
        if storage.chain is None:
            self.backend, self._election = self._use_journal()
        else:
            self.backend, self.member = self._join_chain(storage.chain, agreed)
            self._election = self.member
        self.coordinators = CoordinatorHandlers(self.writer, clock, options.address)
        self._follow_nodes()
        peers = () if committee is None else tuple(map(redact, committee.peers))
        self._machines = Machines(self.writer, self._beats, self.coordinators, clock, options.machine_key)
        self.rotation = SecretHandlers(self.writer, self._machines, self.coordinators, clock, peers)
        self._receipts = self._sign_receipts(committee, options.address)
        self.availability = self._copy_log()
        self._register_nodes(options.cluster_name)
        self._keep_copies()
        self._place_jobs(options.strategy, options.home, stopwatch)
        self._take_snapshots(storage.snapshots, storage.journal, trims=storage.shared is None)
        self.app: ASGIApp = build_app(self._service(options.home, options.host_names))
        self._became_leader = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def _keep_reports(self, admission: Admission) -> None:
        """What nodes and programs report. It is kept in memory and never in the log."""
        clock, limits = self._clock, self._limits
        self.stall_detector = StallDetector(clock, min(PULSE_MS_MAX, limits.node_lost_ms // 3), self._log)
        self._leases = Leases(clock, limits.lease_ms)
        self._faults = Faults(clock)
        self._observations = NodeObservations()
        self._distances = Distances()
        self._peer_lists = PeerLists()
        self._totals = Totals()
        self._jobs = Jobs(clock)
        self._observations.on_pools(self._jobs.settle)
        self._admission = AdmissionQueue(admission)
        self._observations.on_pools(lambda node_id, _: self._admission.offer(node_id))

    def _use_journal(self) -> tuple[JournalBackend, LeaderElection | None]:
        """The writer's backend, and the election of the writer if the journal is shared."""
        backend = JournalBackend(
            self.writer,
            cast("Journal", self._watched),
            self._clock,
            self._random,
            self._log,
            silent=lambda: self._beats.silent(),
            key=self._options.machine_key,
            check_term=self.keys.check,
            seal=self._journal.seal,
        )
        if (acknowledged := self._storage.acknowledged) is not None:
            self.writer.listen(lambda draft, _: acknowledged.record(draft.position, draft.log_digest))
        if self._storage.shared is None:
            return backend, None
        return backend, LeaderElection(
            backend,
            self._storage.shared,
            self._clock,
            self._log,
            self.metrics,
            name=self._options.name,
            address=self._options.address,
            on_begun=self._on_begun,
            on_followed=self._on_followed,
            lease_ms=self._limits.term_lease_ms,
        )

    def _join_chain(self, ports: ChainPorts, clock: AgreedClock) -> tuple[ChainBackend, Member]:
        """The same for a member of a chain."""
        backend = ChainBackend(
            self.writer,
            ports,
            self._clock,
            self._random,
            silent=lambda: self._beats.silent(),
            name=self._options.name,
            secret_id=lambda: format_secret(serial_of(self.keys.keyring.newest), secret_id(self.keys.keyring.newest)),
        )
        return backend, Member(
            ports,
            backend,
            clock,
            self._log,
            self.metrics,
            token=lambda: http_token(self.keys.keyring.current),
            on_begun=self._on_begun,
            on_followed=self._on_followed,
            lease_ms=self._limits.term_lease_ms,
        )

    def _follow_nodes(self) -> None:
        """Which nodes are there, can be reached, and take work."""
        limits = self._limits
        timeouts = NodeTimeouts(
            silent_ms=limits.node_silent_ms, timeout_ms=limits.node_lost_ms, purge_ms=limits.node_purge_ms
        )
        self._beats = Heartbeats(self.writer, self._clock, self._changes, timeouts, self.stall_detector)
        self._reachability = Reachability(self.writer, self._beats, self._changes, self._clock)
        self._judge = Judge(self.writer, self._beats, self._reachability)
        self._last_use = LastUse(self.writer, self._clock)
        self._heat = PageHeat(self.writer, self._beats, self._clock, self.metrics)
        self.stall_detector.on_stopped(self._leases.discount)
        self._roster = Roster(self._beats.verdict)

    def _sign_receipts(self, committee: CommitteePorts | None, address: str) -> Receipts | None:
        if committee is None:
            return None
        return Receipts(
            self.writer,
            self._changes,
            committee,
            self._clock,
            self._random,
            self._log,
            self.metrics,
            cluster_keys=self.keys,
            address=address,
        )

    def _copy_log(self) -> LogAvailability | None:
        """What keeps copies of the log in the availability layers, if there are any."""
        if not self._storage.layers:
            return None
        return LogAvailability(
            self._storage.layers,
            self._storage.directory,
            self._journal,
            self.keys.publisher,
            self._options.availability,
            self._clock,
            self._log,
            self.metrics,
            shared=self._storage.shared,
            available_ms_max=self._limits.available_ms_max,
            guards_forks=self.member is None,
        )

    def _register_nodes(self, cluster_name: str) -> None:
        """The handlers of the APIs through which nodes register."""
        writer, beats, observations = self.writer, self._beats, self._observations
        self._endpoints = EndpointHandlers(writer, self._ids.source)
        self.bindings = Bindings(self._clock, self._log)
        self._node_events = NodeEventLog(lambda: writer.state, beats, observations, self._log, self.metrics)
        self._replays = ReplayGuard(self._clock, self._limits.beat_skew_ms)
        self._pools = PoolNodeHandlers(
            writer,
            beats,
            self._replays,
            observations,
            self.bindings,
            self._node_events,
            self._clock,
            self._log,
            cluster_name,
        )
        known = self.coordinators
        self.engines = SharedEngines(known.address, known.addresses, self._pools.take_local_pools, self._clock)
        self.take_local_pools = self.engines.take_own
        self._nodes = NodeHandlers(writer, beats, observations, self._node_events, cluster_name, self._machines)

    def _keep_copies(self) -> None:
        """What repairs objects, moves and copies extents, and records what time has changed."""
        writer, beats, reachability = self.writer, self._beats, self._reachability
        self.object_repair = ObjectRepair(writer, beats, self._roster, reachability, self.metrics)
        moves = Moves(self._faults, self._clock, enabled=self._limits.migrates)
        departures = DepartureWatch(beats, self._changes)
        self._extents = Extents(writer, beats, reachability, self._faults, moves, departures, self._clock, self.metrics)
        self._lapsed = LapsedAttachments(writer, self._leases, self._changes)
        self.sweep = Sweep(writer, beats, self._lapsed, self.object_repair, self._extents, self._log)

    def _place_jobs(self, strategy: Strategy, home: bool, stopwatch: Callable[[], float] | None) -> None:
        self._watch = EventHandlers(
            self._journal, lambda: self.writer.state.marks.position, self._changes, self.metrics, self._may_be_stale
        )
        self._dispatching = JobHandlers(
            self.writer,
            self._roster,
            self._observations,
            self._jobs,
            self._random,
            self.metrics,
            home=home,
            strategy=strategy,
            queue=self._admission,
            now_s=stopwatch or (lambda: self._clock.monotonic_ms() / 1_000),
        )

    def _take_snapshots(self, folder: SnapshotFolder | None, unverified: Journal, *, trims: bool) -> None:
        """What makes snapshots of the state, and restores it from them. They only compare the journal's digests."""
        availability = self.availability
        self.snapshots = Snapshots(
            self.writer,
            unverified,
            folder,
            self._log,
            self.metrics,
            trims=trims,
            every_events=self._limits.snapshot_events,
            kept_batches=self._limits.kept_batches,
            shipped=None if availability is None else lambda: availability.cursors.synced,
            store=None if availability is None else availability.snapshots,
        )
        self.rebuilding = StateHandlers(
            self.writer,
            self._journal,
            self.snapshots,
            self._clock,
            self.keys.publisher,
            {} if availability is None else availability.layers,
            None if availability is None else availability.mend,
        )

    def _service(self, home: bool, host_names: Collection[str] | None) -> Service:
        """What answers HTTP requests."""
        operations: dict[str, Handler] = {}
        for handlers in self._handlers():
            for name in {route.operation for route in ROUTES} & vars(type(handlers)).keys():
                assert name not in operations, f"two handlers answer {name}"
                operations[name] = getattr(handlers, name)
        return Service(
            routes=ROUTES,
            handlers=answer_from_state(
                self.rotation.borrowers.watch(operations), self.writer, in_chain=self.member is not None
            ),
            gate=self.gate,
            position=lambda: self.writer.state.marks.position,
            mint_request_id=self._ids.mint_request_id,
            mint_correlation_id=self._ids.mint_correlation_id,
            log=self._log,
            metrics=self.metrics,
            version=__version__,
            reach=self._watch.reach,
            refuse_cloud_only=self._pools.refuse_cloud_only if home else None,
            cross_origin=CrossOriginGuard(host_names),
        )

    async def start(self) -> None:
        """Replay the log, then begin a term as the writer, or follow the current writer. Raises `JournalFailed`."""
        if self.member is None:  # A member's cache is loaded already, and may lack what it has shipped.
            await self.snapshots.begin()
            self._journal.start_from(self.writer.state)
            if self.availability is not None:
                await self.availability.check()
        if self._election is not None:
            await self._election.start()
        else:
            assert isinstance(self.backend, JournalBackend), "a chain elects its writer"
            await self.backend.open(self._options.name)
        state = self.writer.state
        self.keys.check(state)
        self.keys.follow(state)
        self._beats.initialize()
        self._last_use.begin_term()
        self.stall_detector.note()
        self.object_repair.initialize()
        self.sweep.initialize(state)
        self._roster.initialize(state)
        self._totals.initialize(state)
        self._faults.initialize(state)
        self._extents.initialize(state)
        self._endpoints.initialize(state)
        self._peer_lists.initialize(self._endpoints.encoded)
        self._leases.renew_all(state.attachments.keys())
        self._listen()
        # The writer and the election change the state. After an unexpected exception it may differ from the log, so
        # they are not restarted: the process exits, and the next one replays the log.
        self._tasks = [asyncio.create_task(self.backend.run(), name="writer")]
        self._keep_running("sweep", self._run_sweeps)
        self._keep_running("stall_detector", self.stall_detector.run)
        self._keep_running("history", self._overview.history.run)
        if self._receipts is not None:
            self._keep_running("pinging the committee", self._receipts.watch_peers)
            self._keep_running("receipts", self._receipts.sign_all)
        if self._election is not None:
            self._tasks.append(asyncio.create_task(self._election.run(), name="terms"))
            self._tasks.append(asyncio.create_task(self._exit_when_left_out(), name="secret"))
        if self.availability is not None:
            if self.writer.is_leader:
                shipping = await self._begin_shipping(self.availability)
                self._tasks.append(asyncio.create_task(_finish_shipping(shipping), name="shipping"))
            else:
                self._tasks.append(asyncio.create_task(self._ship_once_leader(self.availability), name="shipping"))
        self._log.info("log followed", position=state.marks.position, nodes=len(state.nodes), writer=self._options.name)

    def _keep_running(self, name: str, work: Work) -> None:
        self._tasks.append(start_background(name, work, self._log.error))

    def _listen(self) -> None:
        """Have each record follow the merged batches.

        The order matters in one place: `object_repair` may plan at once, so the roster must know the batch before it.
        All others only update their own tables, or wake tasks that run after the last listener.
        """
        for listener in (
            lambda draft, _: self.keys.follow(draft),
            self._roster.on_merged,
            self._totals.on_merged,
            self._faults.on_merged,
            self._last_use.on_merged,
            self._extents.on_merged,
            self._distances.on_merged,
            self._reachability.on_merged,
            self._endpoints.on_merged,
            self._peer_lists.on_merged,
            self.object_repair.on_merged,
            self.sweep.on_merged,
            self._observations.on_merged,
            self._heat.on_merged,
            self._jobs.on_merged,
            self._replays.on_merged,
            self.bindings.on_merged,
            self._node_events.on_merged,
            self._leases.on_merged,
            lambda *_: self._changes.notice(),
            self.snapshots.on_merged,
        ):
            self.writer.listen(listener)

    def drain(self) -> None:
        """End all waits, so that running requests can finish."""
        self._beats.drain()
        self._changes.drain()
        self._overview.drain()
        self._admission.drain()

    async def stop(self) -> None:
        """Answer the commands that wait for the writer, then close the journal."""
        self.drain()
        self.backend.close()
        self._watched.end_checks()
        if self._tasks:
            _, *others = self._tasks
            # These only submit commands to the writer, or wait. Shipping itself goes on: it still has to ship what the
            # writer writes now.
            for task in others:
                task.cancel()
            await asyncio.wait(self._tasks)
        if self.availability is not None:
            await self.availability.stop()
        if self._receipts is not None:
            await self._receipts.close()
        if self._election is not None:
            await self._election.leave()
        await self.snapshots.end()
        await self._journal.close()
        if self._storage.acknowledged is not None:
            self._storage.acknowledged.close()

    async def failed(self) -> None:
        """Wait until one of the background tasks ends, and raise: the process must not run without it."""
        done, _ = await asyncio.wait(self._tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
        raise Failed(
            "this coordinator is no longer the writer: another one has started a newer term (see the log above)"
        )

    async def _exit_when_left_out(self) -> None:
        """Raise when the other coordinators rotate the secret without this one."""
        while True:
            await asyncio.sleep(_LEFT_OUT_S)
            self.keys.check(self.writer.state)

    def _may_be_stale(self) -> bool:
        """Whether another coordinator may be writing, unnoticed by this one."""
        return len(self.coordinators.addresses()) > 1 and not (self.writer.holds_lease or self._sees_writer())

    def _sees_writer(self) -> bool | None:
        """Whether this follower sees signs of a living writer; None while it does not follow."""
        if self._election is None or self.writer.is_leader or self.writer.is_closing:
            return None
        return self._election.sees_writer

    def _find_write_trouble(self) -> str | None:
        if self.member is not None:
            return self.member.find_trouble()
        return write_trouble(self.writer, self._watched, self.availability)

    def _on_followed(self) -> None:
        self._beats.discount(_FOLLOWER_GRACE_MS)

    def _on_begun(self) -> None:
        """This coordinator is the writer from now on. It has received no heartbeat yet, so it restarts all timeouts."""
        self._beats.begin_term()
        self._last_use.begin_term()
        self.object_repair.begin_term()
        self._leases.renew_all(self.writer.state.attachments.keys())
        if self.availability is not None:
            # Before the first command, because answers must wait until their batch is available in a layer.
            self.writer.ship_with(self.availability.shipping)
            self.availability.shipping.resume(self.writer.state.marks.position)
        self._became_leader.set()

    async def _begin_shipping(self, availability: LogAvailability) -> "asyncio.Task[None]":
        """Start shipping the log. Only the writer ships: followers would store every batch again."""
        state = self.writer.state
        assert state.ledger is not None, "a log that was opened has a ledger"
        self.writer.ship_with(availability.shipping)
        shipping = await availability.begin(state.marks.position, state.ledger.cluster_id)
        if availability.primary_changed and await self._journal.oldest() > 1:
            # The new primary gets the batches that the journal still has, and a snapshot in place of the trimmed ones.
            self.snapshots.publish()
        self._keep_running("snapshots", self.snapshots.keep_in_layers)
        self._keep_running("anchoring", partial(availability.keep_anchored, self.snapshots.take_for_layers))
        self.keys.listen(lambda _: availability.state.update())
        return shipping

    async def _ship_once_leader(self, availability: LogAvailability) -> None:
        await self._became_leader.wait()
        await _finish_shipping(await self._begin_shipping(availability))

    async def _run_sweeps(self) -> None:
        pause_s = self._limits.sweep_ms / 1_000
        checked_ms = self._clock.monotonic_ms()
        while True:
            await asyncio.sleep(pause_s)
            # The search for lapsed leases does not check for a stall itself, so this comes first.
            self.stall_detector.check()
            woken_ms = self._clock.monotonic_ms()
            if not self.writer.is_leader:
                if self._election is None:
                    # This journal is not shared, so a coordinator that may no longer write it has nothing left to do.
                    self.backend.close()
                continue
            at_nodes = woken_ms - checked_ms >= self._limits.stale_check_ms
            checked_ms = woken_ms if at_nodes else checked_ms
            try:
                await self.sweep.run(at_nodes=at_nodes)
            except Failed as error:
                self._log.warning("a sweep failed and will be retried", code=error.code, reason=error.message)

    def _region_handlers(self) -> RegionHandlers:
        return RegionHandlers(
            self.writer,
            self._beats,
            self._lapsed,
            self._reachability,
            self._faults,
            self._extents,
            self._changes,
            self._heat,
            self.object_repair,
            self._judge,
        )

    def _layer_handlers(self, receipts: ReceiptHandlers) -> AvailabilityHandlers:
        return AvailabilityHandlers(
            self.writer,
            self.availability,
            self._clock,
            self._options.availability.acknowledgement,
            __version__,
            self._sees_writer,
            receipts.certify,
            self._find_write_trouble,
            partial(self._watched.refresh, self.writer, self.availability),
        )

    def _handlers(self) -> Iterable[object]:
        """The handlers of all routes. Each has a method for every operation that it answers, under the same name."""
        writer, beats, changes = self.writer, self._beats, self._changes
        observations, reachability, faults = self._observations, self._reachability, self._faults
        receipts = ReceiptHandlers(writer, self._receipts, self._roster, changes)
        layers = self._layer_handlers(receipts)
        caches = CacheHandlers(writer, beats, self.metrics, self._clock)
        chain = ChainHandlers(self.member, self.metrics)
        engines = self._dispatching.engines
        TroubleMetrics(writer, beats, self._judge, faults, observations, engines).register(self.metrics)
        self._overview = OverviewHandlers(
            writer,
            self._journal,
            beats,
            reachability,
            self._judge,
            faults,
            self.object_repair,
            layers,
            receipts,
            caches,
            observations,
            engines,
            self._machines,
            chain.last_seen,
            self._clock,
            self.metrics,
        )
        return (
            ArrayHandlers(writer, beats, self._lapsed, changes, self._clock, self.keys, self._last_use),
            ArrayRowHandlers(writer, beats, self._lapsed, reachability, changes),
            AttributeHandlers(writer, self._last_use),
            AttachmentHandlers(
                writer, beats, self._leases, self._lapsed, faults, changes, self.keys, self._limits.attach_ms_max
            ),
            ClusterHandlers(writer, beats, self._totals, self._distances, reachability),
            HeartbeatHandlers(
                writer,
                beats,
                self._pools,
                self.object_repair,
                self._extents,
                observations,
                self._distances,
                reachability,
                caches,
                self._heat,
                self._peer_lists,
                self.rotation,
                self._last_use,
                self.metrics,
            ),
            ItemHandlers(writer, beats, self._judge, self._last_use, faults, self.object_repair, self._clock),
            MetricsHandlers(writer, beats, faults, self._totals, self._heat, self.metrics),
            NameHandlers(writer, self.object_repair),
            ObjectHandlers(writer, self._changes, self.object_repair),
            PlacementHandlers(writer, self._roster, observations),
            self._region_handlers(),
            *(QuotaHandlers(writer), RangeHandlers(writer), chain),
            *(layers, receipts, caches, self._overview, self.coordinators, self.rotation, self.engines),
            *(self._dispatching, self._endpoints, self._pools, self._nodes, self._watch, self.rebuilding),
        )


async def _finish_shipping(shipping: "asyncio.Task[None]") -> None:
    """Wait for the shipping task. Cancelling this wait does not cancel the task, which ships what is committed."""
    await asyncio.wait({shipping})
    shipping.result()
