"""A simulated program's use of an attached region: it writes, flushes and reads pages, and follows the layout.

It does what `weft.client.regions.region_layout` and `rust/transport` do, one page at a time. `Contents` knows every
flush that was acknowledged, so that a read of older or of abandoned content is a broken promise.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field

from tests.simulation.observer import ObservedCluster
from weft.api.client.flow import Flow
from weft.api.regions import AttachmentOpenedBody, ExtentInfo, FaultsBody, RegionInfo, ReplicaInfo
from weft.client.regions.region_layout import first_settled_generation
from weft.model.errors import GrantExpired, WeftError
from weft.testing.cluster import questions
from weft.testing.extent import PAGES, FlushStep
from weft.testing.lender import LenderDouble
from weft.testing.process import Process

Page = tuple[int, int]
"""An extent's index and a page in it."""

_FOLLOW_S = 5.0
_FOLLOW_MOVING_S = 0.5
_RENEW_ROUNDS = 4
_FLUSHES_MAX = 6


@dataclass
class Contents:
    """What programs were promised about the content of regions. Every written number is larger than those before."""

    numbers: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    flushed: dict[tuple[str, Page], int] = field(default_factory=dict)
    """The newest number of each page whose flush was acknowledged."""
    sent: set[int] = field(default_factory=set)
    """Numbers of which a flush began. Others must never be seen by another program."""
    seen: dict[tuple[str, Page], int] = field(default_factory=dict)
    """The newest number of each page that a program read and did not write itself."""
    flushes: int = 0
    reads: int = 0


class RegionUse:
    """One attachment, from its opening to its end."""

    def __init__(
        self,
        cluster: ObservedCluster,
        contents: Contents,
        process: Process,
        ask: Callable[[Flow[object]], Awaitable[object]],
        opened: AttachmentOpenedBody,
    ) -> None:
        self.contents = contents
        self._cluster = cluster
        self._process = process
        self._ask = ask
        self._opened = opened
        self._grant = opened.grant
        self._region = opened.region
        self._settled_generation = first_settled_generation(opened.region.layout)
        self._reading: dict[int, int] = {}
        self._writing = asyncio.Lock()
        self._dirty: dict[Page, int] = {}
        self._early: dict[Page, int] = {}
        self._notified: set[tuple[str, int]] = set()
        self._refusing: set[str] = set()
        self.ended = False

    def check_equal(self) -> None:
        """Compare all replicas, which must be equal when a program gets the region.

        A lender that does not know the attachment yet reverts older writes when the program opens the extent.
        """
        state = self._cluster.host.state
        if state is None or self._opened.attachment_id not in state.attachments:
            return
        for extent in _extents(self._region):
            contents = set()
            for replica in extent.replicas:
                machine = self._cluster.machines[replica.node_id]
                is_same = machine.memory is not None and machine.incarnation == int(replica.incarnation, 16)
                held = machine.memory.contents.get((self._region.region_id, extent.index)) if machine.memory else None
                contents |= {held.content_at(self._opened.generation)} if is_same and held is not None else set()
            if len(contents) > 1:
                where = f"extent {extent.index} of {self._region.name}"
                self._cluster.observer.breaches.append(
                    f"{where} has replicas that differ: {sorted(map(str, contents))}"
                )

    async def write(self) -> None:
        """Change a page, and send it to its lenders before a flush, as a program beyond its local memory does."""
        async with self._writing:
            page = self._any_page()
            if page is None:
                return
            self._dirty[page] = value = next(self.contents.numbers)
            if await self._send(page, value, FlushStep.KEEP):
                self._early[page] = self._dirty.pop(page)

    async def flush(self) -> None:
        """Flush what was written. Go on without lenders that do not take it, where others have their extents."""
        async with self._writing:
            for _ in range(PAGES):
                if (page := self._any_page()) is not None:
                    self._dirty[page] = next(self.contents.numbers)
            for _ in range(_FLUSHES_MAX):
                if await self._flush_once():
                    self.contents.flushes += 1
                    written = {**self._early, **self._dirty}
                    region_id = self._region.region_id
                    self.contents.flushed.update(((region_id, page), value) for page, value in written.items())
                    self._early.clear()
                    self._dirty.clear()
                    return
                if self.ended or not await self._leave_refusing():
                    return

    async def read(self) -> None:
        """Read a page from any replica that answers, and check what it gets."""
        page = self._any_page()
        if page is None or page in self._dirty:
            # A page that its writer still has is not fetched.
            return
        extent, layout = self._extent(page[0]), self._region.layout.generation
        location = (self._region.region_id, page)
        due = max(self.contents.flushed.get(location, 0), self.contents.seen.get(location, 0))
        self._reading[layout] = self._reading.get(layout, 0) + 1
        try:
            for replica in self._process.rng.sample(extent.replicas, len(extent.replicas)):
                try:
                    value = (await self._memory(replica)).read(self._grant, *page)
                except WeftError:
                    continue
                self._check(page, value, due, replica)
                return
        finally:
            self._reading[layout] -= 1

    async def follow(self) -> None:
        """Renew the lease and follow the layout until the attachment ends."""
        for turn in itertools.count():
            is_moving = any(extent.copies for extent in _extents(self._region)) or (
                self._settled_generation < self._region.layout.generation
            )
            await asyncio.sleep(_FOLLOW_MOVING_S if is_moving else _FOLLOW_S)
            if self.ended:
                return
            if turn % _RENEW_ROUNDS == 0:
                renewed = await self._asked(questions.renew(self._region.name, self._opened.attachment_id))
                self._grant = getattr(renewed, "grant", self._grant)
            await self._follow_once()

    async def _follow_once(self) -> None:
        newest = self._region.layout.generation
        if not self._writing.locked() and await self._notify_new_copies():
            older = [count for generation, count in self._reading.items() if generation < newest]
            if not any(older):
                self._settled_generation = newest
        await self._leave_refusing()
        body = FaultsBody(layout_generation=self._settled_generation)
        answer = await self._asked(questions.tell_faults(self._region.name, self._opened.attachment_id, body))
        if getattr(answer, "layout_generation", 0) > self._region.layout.generation:
            self._use(await self._asked(questions.region(self._region.name)))

    async def _notify_new_copies(self) -> bool:
        async with self._writing:
            written = {index for _, index in self._notified}
            for extent in _extents(self._region):
                if len(await self._homes(extent)) < len(extent.replicas) + len(extent.copies):
                    return False
                if extent.index in written and not await self._notify(extent, FlushStep.KEEP, only_copies=True):
                    return False
            return True

    async def _flush_once(self) -> bool:
        self.contents.sent.update(self._dirty.values(), self._early.values())
        for page, value in self._dirty.items():
            if not await self._send(page, value, FlushStep.BEGIN):
                return False
        notified_extents = [
            extent for extent in _extents(self._region) if any(index == extent.index for _, index in self._notified)
        ]
        for message in (FlushStep.BEGIN, FlushStep.COMMIT):
            for extent in notified_extents:
                if not await self._notify(extent, message):
                    return False
        self._notified.clear()
        return True

    async def _send(self, page: Page, value: int, message: FlushStep) -> bool:
        """Send a page to every replica, and to copies that have memory; return whether all took it."""
        extent, sent_to = self._extent(page[0]), list[ReplicaInfo]()
        while len(homes := await self._homes(extent)) > len(sent_to):
            if not await self._notify(extent, message, pages=[page[1]] if message is FlushStep.KEEP else []):
                return False
            took_all = True
            for home in homes:
                try:
                    (await self._memory(home)).write(self._grant, *page, value)
                except GrantExpired:
                    took_all = False
                except WeftError:
                    self._refusing.add(home.node_id)
                    took_all = False
            if not took_all:
                return False
            sent_to = homes
        return True

    async def _homes(self, extent: ExtentInfo) -> list[ReplicaInfo]:
        """Its replicas, and the copies whose nodes do not say that they have no memory for it yet."""
        homes = list(extent.replicas)
        for copy in extent.copies:
            try:
                memory = await self._memory(copy)
            except WeftError:
                homes.append(copy)
            else:
                homes += [copy] * ((self._region.region_id, extent.index) in memory.contents)
        return homes

    async def _notify(
        self, extent: ExtentInfo, message: FlushStep, *, pages: list[int] | None = None, only_copies: bool = False
    ) -> bool:
        all_notified = True
        for home in await self._homes(extent):
            if only_copies and home in extent.replicas:
                continue
            try:
                (await self._memory(home)).note_step(self._grant, extent.index, message, pages or [])
            except GrantExpired:
                all_notified = False
            except WeftError:
                self._refusing.add(home.node_id)
                all_notified = False
            else:
                self._notified.add((home.node_id, extent.index))
        return all_notified

    async def _leave_refusing(self) -> bool:
        refusing, self._refusing = sorted(self._refusing), set()
        flow = questions.tell_refusals(self._region.name, self._opened.attachment_id, refusing)
        before = self._region.layout.generation
        self._use(await self._asked(flow) if refusing else None)
        return self._region.layout.generation > before

    async def _memory(self, home: ReplicaInfo) -> LenderDouble:
        await self._cluster.network.cross(self._process, home.node_id)
        if self.ended:
            raise WeftError("the program has ended")
        memory = self._cluster.memory_at(self._process.name, home.node_id, int(home.incarnation, 16))
        if memory is None:
            raise WeftError(f"{home.node_id} does not answer")
        return memory

    async def _asked(self, flow: Flow[object]) -> object:
        return await self._ask(flow)

    def _check(self, page: Page, value: int, due: int, replica: ReplicaInfo) -> None:
        """Compare what was read with what was promised, unless the attachment was ended meanwhile."""
        state = self._cluster.host.state
        if state is None or self._opened.attachment_id not in state.attachments or self.ended or page in self._dirty:
            return
        self.contents.reads += 1
        own = value in {self._dirty.get(page), self._early.get(page)}
        if not own:
            location = (self._region.region_id, page)
            self.contents.seen[location] = max(value, self.contents.seen.get(location, 0))
        if value < due or not (value == 0 or value in self.contents.sent or own):
            what = f"older than {due}, which was flushed or read before" if value < due else "given up by its writer"
            self._cluster.observer.breaches.append(
                f"{replica.node_id} answered {value} for page {page} of {self._region.name}, which is {what}"
            )

    def _use(self, region: object) -> None:
        if isinstance(region, RegionInfo) and region.layout.generation > self._region.layout.generation:
            self._region = region

    def _any_page(self) -> Page | None:
        lost = set(self._region.lost_extents)
        indices = [extent.index for extent in _extents(self._region) if extent.index not in lost]
        if not indices:
            return None
        return self._process.rng.choice(indices[:3]), self._process.rng.randrange(PAGES)

    def _extent(self, index: int) -> ExtentInfo:
        return next(extent for extent in _extents(self._region) if extent.index == index)


def _extents(region: RegionInfo) -> list[ExtentInfo]:
    return [extent for band in region.layout.bands for extent in band.extents]
