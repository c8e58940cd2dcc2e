"""The HTTP handlers for placement: keys on the hash ring, workloads on nodes, jobs on engine pools.

Weft runs no inference itself. It chooses the node for a job and counts the slots.
"""

import asyncio
from collections.abc import Callable

import msgspec

from weft.api.fields import copy_fields
from weft.api.overview import EngineOverview
from weft.api.placement import (
    Availability,
    JobBody,
    JobPlaced,
    ModelAvailability,
    Scheduled,
    SchedulerConfigInfo,
    SchedulerConfiguredBody,
    VerdictInfo,
)
from weft.api.server import Call
from weft.coordinator.handlers.overview_engines import describe_engines
from weft.coordinator.liveness.placement_nodes import Roster
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.coordinator.scheduling.session_slots import Job, Jobs
from weft.coordinator.scheduling.waiting_jobs import AdmissionQueue, Priority
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.engine_choice import JobNeeds, Pools, Strategy, choose_candidate, find_candidates, find_models
from weft.ledger.core.workload_scheduler import choose, judge, scheduler_config
from weft.model.commands import ConfigureScheduler
from weft.model.digest_encoding import canonical_bytes, log_digest
from weft.model.engine_pool import DEFAULT_POOL_ID, DEFAULT_REPLICA_ID, LOCAL, PoolKey
from weft.model.errors import ModelNotAvailable, NoSuitableNode, PoolUnavailable, WeftError
from weft.model.ids import NodeId, PlacementId, mint_placement_id, parse_placement_id
from weft.model.scheduling import SchedulerConfig, Weights, Workload
from weft.runtime.interfaces import Random
from weft.runtime.telemetry import PLACEMENT_BOUNDS_S, Metrics

_RANDOM_BYTES = 8


class PlacementHandlers:
    """Handles requests to place a key or a workload, and to configure the scheduler."""

    def __init__(self, writer: Writer, roster: Roster, observations: NodeObservations) -> None:
        self._writer = writer
        self._roster = roster
        self._observations = observations

    async def place_key(self, call: Call) -> list[str]:
        """GET /placement/{hash}."""
        return list(self._roster.place(call.path["hash"], call.query.rf))

    async def schedule(self, call: Call) -> Scheduled:
        """POST /schedule."""
        state = self._writer.state
        verdicts = judge(
            list(state.nodes.keys()),
            self._roster.aside(),
            self._observations.stats,
            copy_fields(call.body, Workload),
            scheduler_config(state).weights,
        )
        explanation = [copy_fields(verdict, VerdictInfo) for verdict in verdicts] if call.query.explain else None
        try:
            return Scheduled(node_id=choose(verdicts), explanation=explanation)
        except NoSuitableNode as error:
            if explanation is not None:
                error.facts["explanation"] = explanation
            raise

    async def show_scheduler_config(self, _: Call) -> SchedulerConfigInfo:
        """GET /scheduler/config."""
        return _config_info(scheduler_config(self._writer.state))

    async def configure_scheduler(self, call: Call) -> SchedulerConfiguredBody:
        """POST /scheduler/config."""
        await self._writer.submit(ConfigureScheduler(weights=copy_fields(call.body, Weights)), call.cause)
        return SchedulerConfiguredBody(config=_config_info(scheduler_config(self._writer.state)))


def _config_info(config: SchedulerConfig) -> SchedulerConfigInfo:
    return copy_fields(config.weights, SchedulerConfigInfo, version=config.version)


class JobHandlers:
    """Handles requests for jobs. In the `home` profile, jobs may go to a pool that has not registered."""

    def __init__(
        self,
        writer: Writer,
        roster: Roster,
        observations: NodeObservations,
        jobs: Jobs,
        random: Random,
        metrics: Metrics,
        *,
        home: bool,
        strategy: Strategy,
        queue: AdmissionQueue,
        now_s: Callable[[], float],
    ) -> None:
        self._writer = writer
        self._roster = roster
        self._observations = observations
        self._jobs = jobs
        self._random = random
        self._home = home
        self._strategy = strategy
        self._queue = queue
        self._now_s = now_s
        self._last: PoolKey | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._decisions = metrics.counter(
            "weft_placement_decisions_total", "Jobs placed or rejected.", ("strategy", "outcome")
        )
        self._latency = metrics.histogram(
            "weft_placement_latency_seconds", "Time taken to choose a job's node.", PLACEMENT_BOUNDS_S
        )
        metrics.gauge("weft_placements", "Jobs that hold a slot.", lambda: len(jobs))
        metrics.gauge("weft_placements_waiting", "Jobs waiting for a slot.", lambda: len(queue))

    async def place_job(self, call: Call) -> JobPlaced:
        """POST /v2/placements."""
        self._expire_leases()
        body: JobBody = call.body
        strategy = Strategy(body.strategy) if body.strategy is not None else self._strategy
        # A caller that lost the answer repeats the request under the same id, and must not get a second slot for the
        # job. It may wait less long then.
        wanted = log_digest(canonical_bytes(msgspec.structs.replace(body, wait_ms=0))).hex()
        request = f"{call.request_id}~{wanted}" if call.request_id_given else None
        if request is not None and (given := self._jobs.find_repeat(request)) is not None:
            return self._show(self._jobs.find(given, self._roster.aside()))
        try:
            job = await self._place_or_wait(call, strategy, request)
        except WeftError as error:
            self._decisions.add(1, strategy, error.code)
            raise
        self._decisions.add(1, strategy, "placed")
        self._set_expiry_timer()
        return self._show(job)

    async def show_job(self, call: Call) -> JobPlaced:
        """GET /v2/placements/{placement_id}."""
        return self._show(self._find(call))

    async def renew_job(self, call: Call) -> JobPlaced:
        """POST /v2/placements/{placement_id}/renew."""
        job = self._find(call)
        self._jobs.renew(job)
        return self._show(job)

    async def end_job(self, call: Call) -> None:
        """DELETE /v2/placements/{placement_id}."""
        node_id = self._jobs.end(parse_placement_id(call.path["placement_id"]))
        if node_id is not None:
            self._queue.offer(node_id)

    async def show_availability(self, _: Call) -> Availability:
        """GET /v2/catalog/availability."""
        found = find_models(self._observations.pools, self._roster.aside())
        replicated = sum(1 for model in found if len(model.nodes) > 1)
        return Availability(
            models=[
                ModelAvailability(
                    model_id=model.model_id,
                    nodes=list(model.nodes),
                    total_nodes=len(model.nodes),
                    total_capacity=model.capacity,
                )
                for model in found
            ],
            total_models=len(found),
            replicated_models=replicated,
            single_node_models=len(found) - replicated,
        )

    def engines(self) -> list[EngineOverview]:
        """Every engine, with the slots that a new job could get."""
        pools = self._observations.pools
        return describe_engines(pools, self._roster.aside(), self._jobs.taken(pools))

    def _find(self, call: Call) -> Job:
        self._expire_leases()
        return self._jobs.find(parse_placement_id(call.path["placement_id"]), self._roster.aside())

    def _expire_leases(self) -> None:
        """Give the slots of expired leases to waiting jobs."""
        for node_id in self._jobs.expire():
            self._queue.offer(node_id)
        self._set_expiry_timer()

    def _set_expiry_timer(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        if (left_ms := self._jobs.next_expiry_ms) is not None:
            self._expiry = asyncio.get_running_loop().call_later(left_ms / 1_000, self._expire_leases)

    async def _place_or_wait(self, call: Call, strategy: Strategy, request: str | None) -> Job:
        body: JobBody = call.body
        begun_s = self._now_s()
        try:
            return self._place(body, strategy, request, self._observations.pools)
        except PoolUnavailable as unavailable:
            if not body.wait_ms:
                raise
            refusal = unavailable
        finally:
            self._latency.add(self._now_s() - begun_s)

        def place_on(node_id: NodeId) -> Job:
            return self._place(body, strategy, request, {node_id: self._observations.pools_of(node_id)})

        # A slot given to a caller that has disconnected would be blocked for the whole lease.
        left = None if body.lease_ms is msgspec.UNSET else asyncio.ensure_future(call.caller_left())
        try:
            priority = Priority(body.priority)
            return await self._queue.wait(request or object(), place_on, priority, body.wait_ms, refusal, left)
        finally:
            if left is not None:
                left.cancel()

    def _place(self, body: JobBody, strategy: Strategy, request: str | None, pools: Pools) -> Job:
        """Reserve a slot for a job, and remember its request.

        Nothing is awaited in between, so no other request gets the same slot, and a repeat of this one gets no second.
        """
        try:
            job = self._reserve(body, strategy, pools)
        except ModelNotAvailable, PoolUnavailable:
            if not self._may_use_default_pool(body):
                raise
            job = self._jobs.keep_fixed(self._mint(), DEFAULT_POOL_ID, DEFAULT_REPLICA_ID)
        if request is not None:
            self._jobs.note_request(request, job)
        return job

    def _may_use_default_pool(self, body: JobBody) -> bool:
        """Whether a job that fits no engine is accepted anyway, as callers of the home profile expect."""
        if not self._home or body.placement is not None or body.lease_ms is not msgspec.UNSET:
            return False
        is_failing = any(
            pool.is_unresponsive and (body.model is None or body.model in pool.models_available)
            for pool in self._observations.pools_of(LOCAL).values()
        )
        return not is_failing and self._observations.pools.keys() <= {LOCAL}

    def _reserve(self, body: JobBody, strategy: Strategy, pools: Pools) -> Job:
        preferred, avoided = self._jobs.session_preference(body.session) if body.session is not None else (None, None)
        needs = JobNeeds(
            model=body.model,
            vram_bytes=body.vram_bytes or 0,
            devices=frozenset(map(str, body.devices or ())),
            pinned=NodeId(body.placement.node_id) if body.placement is not None else None,
            preferred=preferred,
            avoided=avoided,
            lease_ms=None if body.lease_ms is msgspec.UNSET else body.lease_ms,
        )
        candidates = find_candidates(pools, self._roster.aside(), self._jobs.taken(pools), needs)
        rng = int.from_bytes(self._random.draw(_RANDOM_BYTES), "big") if strategy is Strategy.RANDOM else 0
        chosen = choose_candidate(candidates, needs, strategy, self._last, rng)
        self._last = chosen.key
        if chosen.node_id == LOCAL and needs.lease_ms is None:
            return self._jobs.keep_fixed(self._mint(), *chosen.pool.replica_key, chosen.pool.url)
        return self._jobs.promise(self._mint(), chosen, needs, body.session)

    def _mint(self) -> PlacementId:
        """A new id, checked against the table: an equal random draw is unlikely, but would overwrite a job."""
        while (made := mint_placement_id(int.from_bytes(self._random.draw(_RANDOM_BYTES), "big"))) in self._jobs:
            pass
        return made

    def _show(self, job: Job) -> JobPlaced:
        node_id = None if job.node_id == LOCAL else job.node_id
        return copy_fields(job, JobPlaced, node_id=node_id, node_address=node_id and self._address(node_id))

    def _address(self, node_id: NodeId) -> str | None:
        node = self._writer.state.nodes.get(node_id)
        return node.engines.address if node is not None and node.engines is not None else None
