"""A simulated program that uses regions: it creates and attaches them, and reads and writes with its grants.

It accepts refusals as answers. After a lost answer it retries or gives up. Only errors of Weft's own error classes are
expected.
"""

import asyncio
import contextlib
import hashlib
from collections import Counter
from typing import NamedTuple

from tests.simulation.observer import ObservedCluster
from tests.simulation.region_use import Contents, RegionUse
from weft.api.client.flow import Flow, run_async
from weft.api.objects import Upload
from weft.api.regions import AttachmentOpenedBody, RegionInfo
from weft.model.errors import WeftError
from weft.model.object import ObjectHash
from weft.testing.cluster import questions
from weft.testing.coordinator_machine import HOSTNAME
from weft.testing.network import SimulatedHttp

_FLUSH_S = 0.03
"""About as long as a flush takes in a simulation."""
_UNDER_WAY_MAX = 12
"""Most open requests of one program, which limits them while the coordinator does not answer."""


class Hold(NamedTuple):
    """An open attachment of the program."""

    region: str
    opened: AttachmentOpenedBody
    use: RegionUse


class Borrower:
    """One program on a separate machine."""

    def __init__(self, cluster: ObservedCluster, name: str, contents: Contents, user: str | None = None) -> None:
        self.name = name
        self._contents = contents
        self.holds: list[Hold] = []
        self.under_way = 0
        self.refusals = Counter[str]()
        self._cluster = cluster
        self._process = cluster.program(name)
        self._http = SimulatedHttp(cluster.network, self._process, HOSTNAME, user and f"{user}@{name}")

    @property
    def is_busy(self) -> bool:
        """Whether it has the maximum number of open requests."""
        return self.under_way >= _UNDER_WAY_MAX

    def ask(self, what: str, flow: Flow[object]) -> None:
        """Send a request and record the result."""
        self._process.spawn(self._ask(what, flow), what)

    def attach(self, region: str, mode: str, *, takeover: bool) -> None:
        """Attach a region and store the grant."""
        self._process.spawn(self._attach(region, mode, takeover), f"attach {region}")

    def detach(self, hold: Hold) -> None:
        """Detach a region."""
        self.holds.remove(hold)
        hold.use.ended = True
        self.ask(f"detach {hold.region}", questions.detach(hold.region, hold.opened.attachment_id))

    def abandon(self, hold: Hold) -> None:
        """End the use of a region as SIGKILL does: nothing more is written, and the attachment stays open.

        A writer is killed in the middle of a flush.
        """
        self.holds.remove(hold)
        if hold.opened.mode == "exclusive":
            self._process.spawn(hold.use.flush(), f"last flush of {hold.region}")
        self._process.spawn(self._end_soon(hold), f"the end of {hold.region}")

    def renew(self, hold: Hold) -> None:
        """Renew the lease."""
        self.ask(f"renew {hold.region}", questions.renew(hold.region, hold.opened.attachment_id))

    def touch(self, hold: Hold) -> None:
        """Read or write every extent with the grant."""
        self._process.spawn(self._touch(hold), f"touch {hold.region}")

    def flush_all(self) -> None:
        """Flush every exclusive attachment."""
        for hold in self.holds:
            if hold.opened.mode == "exclusive":
                self._process.spawn(hold.use.flush(), f"flush {hold.region}")

    def use(self, hold: Hold) -> None:
        """Read a page, or write some and flush."""
        if hold.opened.mode != "exclusive" or self._process.rng.random() < 0.3:
            self._process.spawn(hold.use.read(), f"read {hold.region}")
        elif self._process.rng.random() < 0.5:
            self._process.spawn(hold.use.write(), f"write {hold.region}")
        else:
            self._process.spawn(hold.use.flush(), f"flush {hold.region}")

    def put(self, size_bytes: int, replicas: int) -> None:
        """Store an object: register it, then send it to the nodes that the coordinator names."""
        object_hash = ObjectHash(hashlib.sha256(self._process.draw(16)).hexdigest())
        self._process.spawn(self._put(object_hash, size_bytes, replicas), f"put {object_hash}")

    async def _put(self, object_hash: ObjectHash, size_bytes: int, replicas: int) -> None:
        upload = await self._ask("begin upload", questions.begin_upload(object_hash, size_bytes, replicas))
        if not isinstance(upload, Upload):
            return
        for node_id in upload.targets.targets:
            machine = self._cluster.machines.get(str(node_id))
            with contextlib.suppress(WeftError):
                if machine is not None:
                    await self._cluster.network.cross(self._process, machine.name)
                    if machine.stock is not None:
                        await machine.stock.receive(object_hash, size_bytes)

    async def _ask(self, what: str, flow: Flow[object]) -> object:
        self.under_way += 1
        try:
            result = await run_async(flow, self._http, self._process.clock, self._process.rng)
        except WeftError as error:
            self._note(f"{what}: {error.code}")
            self.refusals[error.code] += 1
            return None
        else:
            self._note(f"{what}: done")
            return result
        finally:
            self.under_way -= 1

    async def _end_soon(self, hold: Hold) -> None:
        await asyncio.sleep(self._process.rng.random() * _FLUSH_S)
        hold.use.ended = True

    async def _ask_quietly(self, flow: Flow[object]) -> object:
        """Send a request whose loss does not matter; return None then."""
        try:
            return await run_async(flow, self._http, self._process.clock, self._process.rng)
        except WeftError:
            return None

    async def _attach(self, region: str, mode: str, takeover: bool) -> None:
        flow = questions.attach(region, mode, self.name, takeover=takeover, timeout_s=8.0)
        opened = await self._ask(f"attach {region} {mode}", flow)
        if isinstance(opened, AttachmentOpenedBody):
            use = RegionUse(self._cluster, self._contents, self._process, self._ask_quietly, opened)
            use.check_equal()
            hold = Hold(region, opened, use)
            self.holds.append(hold)
            self._process.spawn(use.follow(), f"follow {region}")
            await self._touch(hold)

    async def _touch(self, hold: Hold) -> None:
        """Access every lender. One that accepts a grant which it promised to refuse has broken its promise."""
        for node_id, index in _homes(hold.opened.region):
            machine = self._cluster.machines.get(node_id)
            if machine is None:
                continue
            with contextlib.suppress(WeftError):
                await self._cluster.network.cross(self._process, node_id)
                memory = machine.memory
                if memory is None or not machine.is_running:
                    continue
                grant = memory.access(hold.opened.grant, index)
                promised = self._cluster.observer.floors_promised.get(
                    (grant.region_id, f"{node_id}/{machine.incarnation}"), 0
                )
                if grant.generation < promised:
                    self._cluster.observer.breaches.append(
                        f"{node_id} served generation {grant.generation} of {hold.region} after {promised} was granted"
                    )

    def _note(self, line: str) -> None:
        self._cluster.trace.note(f"{self.name}: {line}")


def _homes(region: RegionInfo) -> list[tuple[str, int]]:
    return [
        (extent.replicas[0].node_id, extent.index)
        for band in region.layout.bands
        for extent in band.extents
        if extent.index not in region.lost_extents
    ]
