"""Compares the extents that a node holds with those it should hold, and chooses the next step.

The coordinator's reply is always a complete target, never a difference. So a reply that is lost, late or repeated does
no harm: the next one has everything again, and a target older than the last one is ignored. Work is done in two lanes.
*Fences* (refusing older generations, releasing memory) take milliseconds, and a client waits for them. *Reservations*
allocate memory and may take a minute. A fence never waits for a reservation.

This file does no I/O. `ReservationWorker` carries out what `next_fence` and `next_reservation` return, one step at a
time per lane, and reports the result.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, Literal

from msgspec import Struct, structs

from weft.model.ids import Generation, Incarnation, NodeId, RegionId

ExtentKey = tuple[RegionId, int]
_RELEASED: Final = "its memory was released before the coordinator's log was set back to an older copy"


class CopySource(Struct, frozen=True, kw_only=True):
    """The nodes that have an extent's content, with their incarnations. `fill` says that it may be fetched now.

    `torn` is not 0 if the last flush to them was interrupted.
    """

    fill: bool
    torn: int = 0
    replicas: tuple[tuple[NodeId, Incarnation], ...]


class WantedExtent(Struct, frozen=True, kw_only=True):
    """An extent that the node should hold. `generation` is the lowest attachment generation to accept.

    `copy_from` is set while the extent is a copy in the making. `is_alone` says that no other node has the content.
    `is_backed` says that this node has reported it as ready.
    """

    region_id: RegionId
    region: str
    index: int
    size_bytes: int
    generation: Generation
    copy_from: CopySource | None = None
    is_alone: bool = True
    is_backed: bool = False

    @property
    def key(self) -> ExtentKey:
        """The region and the index, which name an extent."""
        return self.region_id, self.index


class Reserve(Struct, frozen=True, kw_only=True):
    """Reserve memory for an extent."""

    extent: WantedExtent


class RaiseGeneration(Struct, frozen=True, kw_only=True):
    """Refuse grants of a region with an older generation than this."""

    region_id: RegionId
    generation: Generation


class Release(Struct, frozen=True, kw_only=True):
    """Release an extent's memory."""

    region_id: RegionId
    index: int


class Fill(Struct, frozen=True, kw_only=True):
    """Fetch the content of a copy."""

    extent: WantedExtent
    source: CopySource


Fence = RaiseGeneration | Release


class HeldState(Struct, frozen=True, kw_only=True):
    """The state of an extent on this node: backed by memory, so far without its content, or failed with the reason."""

    state: Literal["ready", "reserved", "failed"]
    size_bytes: int
    error: str | None = None


class SavedHoldings(Struct, frozen=True, kw_only=True):
    """`Holdings` without a step under way, for the next process. That puts the fences in place again."""

    target_generation: Generation = Generation(0)
    fenced_generation: Generation = Generation(0)
    target: tuple[WantedExtent, ...] = ()
    held: tuple[tuple[ExtentKey, HeldState], ...] = ()


class Holdings:
    """The wanted and the held extents of one incarnation of a node.

    `aim` sets a new target at any time. Each lane asks for its next step, carries it out and reports the result before
    it asks again:

        next_fence          raised or released
        next_reservation    begin before the work, then reserved or refused
        next_copy           filled or not_filled
    """

    def __init__(self, saved: SavedHoldings | None = None) -> None:
        saved = saved or SavedHoldings()
        self._target = {extent.key: extent for extent in saved.target}
        self._target_generation = saved.target_generation
        self._fenced_generation = saved.fenced_generation
        self._held = dict(saved.held)
        self._floors: dict[RegionId, Generation] = {}
        self._under_way: set[ExtentKey] = set()
        self._filling: set[ExtentKey] = set()

    @property
    def generation(self) -> Generation:
        """The generation of the newest target whose fences and releases are done.

        Reservations need not be done: each extent is reported separately when it is ready, and before that its region
        has no attachment that a fence would have to keep out. The exception is a running reservation that is no longer
        wanted, since its memory still has to be released.
        """
        settled = self.next_fence() is None and self._under_way <= self._target.keys()
        return self._target_generation if settled else self._fenced_generation

    @property
    def behind(self) -> bool:
        """Whether fences or releases of the target are still to be done."""
        return self.generation != self._target_generation

    @property
    def is_reserving(self) -> bool:
        """Whether a reservation is under way or due."""
        return bool(self._under_way) or self.next_reservation() is not None

    @property
    def reserved_bytes(self) -> int:
        """The memory that is reserved now."""
        return sum(held.size_bytes for held in self._held.values() if held.state != "failed")

    @property
    def alone_bytes(self) -> int:
        """The memory of extents that only this node has."""
        return sum(extent.size_bytes for extent in self._alone())

    def save(self) -> SavedHoldings:
        """The state, once no reservation is under way."""
        assert not self._under_way, "its memory would belong to no extent"
        return SavedHoldings(
            target_generation=self._target_generation,
            fenced_generation=self.generation,
            target=tuple(self._target.values()),
            held=tuple(self._held.items()),
        )

    def aim(self, generation: Generation, extents: Sequence[WantedExtent]) -> bool:
        """Set the target; returns False if it is not newer than the current one."""
        if generation == self._target_generation:
            # These two change without a new generation. They only tell what a stop would lose.
            for extent in extents:
                if (known := self._target.get(extent.key)) is not None:
                    self._target[extent.key] = structs.replace(known, region=extent.region, is_alone=extent.is_alone)
        if generation <= self._target_generation:
            return False
        self._fenced_generation = self.generation
        self._target_generation = generation
        self._target = {extent.key: extent for extent in extents}
        # A failed extent has no memory to release, so it is forgotten as soon as it is not wanted any more.
        for key in [key for key, held in self._held.items() if held.state == "failed" and key not in self._target]:
            del self._held[key]
        for extent in extents:
            if extent.is_backed and extent.key not in self._held and extent.key not in self._under_way:
                # The coordinator's log was set back to an older copy. New memory would read as zeros.
                self._held[extent.key] = HeldState(state="failed", size_bytes=extent.size_bytes, error=_RELEASED)
        return True

    def next_fence(self) -> Fence | None:
        """The next fence or release. Releases come first, because they free memory."""
        for key, held in self._held.items():
            if held.state != "failed" and key not in self._target and key not in self._filling:
                return Release(region_id=key[0], index=key[1])
        for key, wanted in self._target.items():
            held_here = self._held.get(key)
            if held_here is None or held_here.state == "failed":
                continue
            if self._floors.get(wanted.region_id, Generation(0)) < wanted.generation:
                return RaiseGeneration(region_id=wanted.region_id, generation=wanted.generation)
        return None

    def next_reservation(self) -> Reserve | None:
        """The next wanted extent that is neither held nor has failed.

        One that is still being filled has to end first: what it fetched for its earlier memory may be too old now.
        """
        for key, wanted in self._target.items():
            if key not in self._held and key not in self._under_way and key not in self._filling:
                return Reserve(extent=wanted)
        return None

    def next_copy(self) -> Fill | None:
        """The next copy whose content may be fetched."""
        for key, wanted in self._target.items():
            held, source = self._held.get(key), wanted.copy_from
            if source is not None and source.fill and held is not None and held.state == "reserved":
                self._filling.add(key)
                return Fill(extent=wanted, source=source)
        return None

    def filled(self, done: Fill) -> None:
        """Note that a copy has its content, unless that was of no use."""
        key = done.extent.key
        self._filling.discard(key)
        if (held := self._held.get(key)) is not None and held.state == "reserved":
            self._held[key] = structs.replace(held, state="ready")

    def not_filled(self, tried: Fill) -> None:
        """Note that no more content is fetched for a copy."""
        self._filling.discard(tried.extent.key)

    def spoiled(self, key: ExtentKey, error: str) -> None:
        """Note that an extent's memory was released, because its content was of no use."""
        if (held := self._held.pop(key, None)) is not None and key in self._target:
            self._held[key] = structs.replace(held, state="failed", error=error)

    def begin(self, reservation: Reserve) -> None:
        """Note that a reservation has begun. It ends with `reserved` or `refused`."""
        self._under_way.add(reservation.extent.key)

    def raised(self, done: RaiseGeneration) -> None:
        """Note that a fence is in place."""
        self._floors[done.region_id] = max(done.generation, self._floors.get(done.region_id, Generation(0)))

    def released(self, done: Release) -> None:
        """Note that an extent's memory was released."""
        self._held.pop((done.region_id, done.index), None)
        if not any(region_id == done.region_id for region_id, _ in self._held):
            self._floors.pop(done.region_id, None)

    def reserved(self, done: Reserve) -> None:
        """Note that an extent is backed. If the target has changed meanwhile, `next_fence` corrects that."""
        extent = done.extent
        self._under_way.discard(extent.key)
        state: Literal["ready", "reserved"] = "ready" if extent.copy_from is None else "reserved"
        self._held[extent.key] = HeldState(state=state, size_bytes=extent.size_bytes)
        # Reserving may have set an older generation at the lender than it had, so it has to be raised again.
        self._floors[extent.region_id] = min(extent.generation, self._floors.get(extent.region_id, extent.generation))

    def refused(self, tried: Reserve, error: str) -> None:
        """Note that a reservation has failed. It is reported until the coordinator drops it, and not tried again."""
        extent = tried.extent
        self._under_way.discard(extent.key)
        if extent.key in self._target:
            self._held[extent.key] = HeldState(state="failed", size_bytes=extent.size_bytes, error=error)

    def states(self) -> list[tuple[ExtentKey, HeldState]]:
        """All extents that are ready or failed, sorted, for the next heartbeat."""
        return sorted(self._held.items())

    def regions_held(self) -> dict[str, int]:
        """The number of extents that only this node has, per region name: what they lose when this node leaves."""
        return dict(Counter(extent.region for extent in self._alone()))

    def _alone(self) -> Iterator[WantedExtent]:
        for key, wanted in self._target.items():
            if key in self._held and self._held[key].state == "ready" and wanted.copy_from is None and wanted.is_alone:
                yield wanted
