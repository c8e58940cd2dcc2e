"""A simulated program that runs jobs: it asks for a place, runs the job there for a while, and returns the place.

If a job's node is lost, the job is placed again in the same session. If an engine has no space after all, it refuses
the job, and the program returns the place, as a client must.
"""

from typing import Any

from weft.api.client.flow import run_async
from weft.api.placement import JobPlaced
from weft.model.errors import WeftError, WorkerReset
from weft.testing.cluster import Cluster, question
from weft.testing.coordinator_machine import HOSTNAME
from weft.testing.lender_machine import SimulatedMachine
from weft.testing.network import SimulatedHttp

_TRIES_MAX = 3
"""How often one job is placed before the program gives up."""


class Tenant:
    """One program with jobs in several sessions."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self.under_way = 0
        self.reset_count = 0
        self._cluster = cluster
        self._process = cluster.program(name)
        self._http = SimulatedHttp(cluster.network, self._process, HOSTNAME)
        self._hurried = False

    def run(self, hold_s: float, **needs: Any) -> None:
        """Run one job with these requirements for this long."""
        self._process.spawn(self._run(hold_s, needs), f"{self.name} job")

    def hurry(self) -> None:
        """End all jobs soon."""
        self._hurried = True

    async def _run(self, hold_s: float, needs: dict[str, Any]) -> None:
        self.under_way += 1
        try:
            for _ in range(_TRIES_MAX):
                placed = await self._ask("place_job", **needs)
                if placed is None or await self._carry_out(placed, hold_s):
                    return
        finally:
            self.under_way -= 1

    async def _carry_out(self, placed: JobPlaced, hold_s: float) -> bool:
        """Run the job. Return False when it was lost."""
        machine = self._cluster.machines.get(placed.node_id or "")
        rack = machine.rack if machine is not None else None
        began = rack is not None and machine is not None and await self._reach(machine)
        began = began and rack is not None and rack.begin(placed.pool_id, placed.placement_id)
        until_s = self._process.clock.now_s() + (hold_s if began or machine is None else 0.0)
        lost = False
        while not lost and not self._hurried and self._process.clock.now_s() < until_s:
            await self._process.clock.sleep(min(2.0, until_s - self._process.clock.now_s()))
            lost = not await self._is_there(placed.placement_id)
        if rack is not None:
            rack.end(placed.placement_id)
        await self._ask("end_job", placement_id=placed.placement_id)
        return not lost

    async def _reach(self, machine: SimulatedMachine) -> bool:
        try:
            await self._cluster.network.cross(self._process, machine.name)
        except WeftError:
            return False
        return True

    async def _is_there(self, placement_id: str) -> bool:
        """Whether the job still has its place, as far as is known."""
        try:
            await self._do("show_job", placement_id=placement_id)
        except WorkerReset:
            self.reset_count += 1
            return False
        except WeftError as error:
            return error.code != "PLACEMENT_NOT_FOUND"
        return True

    async def _ask(self, operation: str, **values: Any) -> Any:
        try:
            return await self._do(operation, **values)
        except WeftError as error:
            self._cluster.trace.note(f"{self.name}: {operation}: {error.code}")
            return None

    async def _do(self, operation: str, **values: Any) -> Any:
        flow = question(operation, **values)
        return await run_async(flow, self._http, self._process.clock, self._process.rng)
