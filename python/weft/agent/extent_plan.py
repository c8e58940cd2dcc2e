"""Compares the extents that a node holds with those it should hold, and chooses the next step.

The coordinator's reply has the complete target of each region that it covers, and a target older than the last one is
ignored. A step costs the same however many extents the node holds. Work is done in two lanes.
*Fences* (refusing older generations, releasing memory) take milliseconds, and a client waits for them. *Reservations*
allocate memory and may take a minute. A fence never waits for a reservation.

This file does no I/O. `ReservationWorker` carries out what `next_fence` and `next_reservation` return, one step at a
time per lane, and reports the result.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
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
    `is_backed` says that this node has reported it as ready. With `small_bytes`, only so much of it needs memory.
    `placed` tells it from earlier extents of its index.
    """

    region_id: RegionId
    region: str
    index: int
    size_bytes: int
    generation: Generation
    copy_from: CopySource | None = None
    is_alone: bool = True
    is_backed: bool = False
    small_bytes: int = 0
    placed: int = 0

    @property
    def memory_bytes(self) -> int:
        """What it takes of the lent memory."""
        return self.small_bytes or self.size_bytes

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
    placed: int = 0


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
        self.reserved_bytes = 0
        """The memory that is reserved now."""
        self._target: dict[ExtentKey, WantedExtent] = {}
        self._wanted_keys: dict[RegionId, list[ExtentKey]] = {}
        self._target_generation = saved.target_generation
        self._fenced_generation = saved.fenced_generation
        self._held: dict[ExtentKey, HeldState] = {}
        self._held_counts: Counter[RegionId] = Counter()
        self._changed: set[ExtentKey] = set()
        self._floors: dict[RegionId, Generation] = {}
        self._under_way: dict[ExtentKey, int] = {}
        """The running reservations, each with the `placed` of its extent."""
        self._filling: set[ExtentKey] = set()
        # The extents that each kind of step is due for. Unlike sets, dictionaries keep a simulation repeatable.
        self._to_release: dict[ExtentKey, None] = {}
        self._to_fence: dict[ExtentKey, None] = {}
        self._to_reserve: dict[ExtentKey, None] = {}
        self._to_fill: dict[ExtentKey, None] = {}
        for key, held in saved.held:
            self._set_held(key, held)
        self._set_target(saved.target, ())
        self._review(list(self._held))

    @property
    def generation(self) -> Generation:
        """The generation of the newest target whose fences and releases are done.

        Reservations need not be done: each extent is reported separately when it is ready, and before that its region
        has no attachment that a fence would have to keep out. The exception is a running reservation that is no longer
        wanted, since its memory still has to be released.
        """
        are_wanted = all(self._is_wanted(key, placed) for key, placed in self._under_way.items())
        settled = self.next_fence() is None and are_wanted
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
    def alone_bytes(self) -> int:
        """The memory of extents that only this node has."""
        return sum(extent.memory_bytes for extent in self._alone())

    def save(self) -> SavedHoldings:
        """The state, once no reservation is under way."""
        assert not self._under_way, "its memory would belong to no extent"
        return SavedHoldings(
            target_generation=self._target_generation,
            fenced_generation=self.generation,
            target=tuple(self._target.values()),
            held=tuple(self._held.items()),
        )

    def wanted_keys(self, regions: Iterable[RegionId] | None = None) -> list[ExtentKey]:
        """The extents of the target, by default those of all regions."""
        if regions is None:
            return list(self._target)
        return [key for region_id in regions for key in self._wanted_keys.get(region_id, ())]

    def aim(
        self, generation: Generation, extents: Sequence[WantedExtent], regions: Sequence[RegionId] | None = None
    ) -> bool:
        """Set the target of these regions, by default of all. Returns False if it is older than the current one."""
        if generation < self._target_generation:
            return False
        self._fenced_generation = self.generation
        self._target_generation = generation
        self._set_target(extents, self.wanted_keys(regions))
        return True

    def next_fence(self) -> Fence | None:
        """The next fence or release. Releases come first, because they free memory."""
        if (key := next(iter(self._to_release), None)) is not None:
            return Release(region_id=key[0], index=key[1])
        if (key := next(iter(self._to_fence), None)) is not None:
            return RaiseGeneration(region_id=key[0], generation=self._target[key].generation)
        return None

    def next_reservation(self) -> Reserve | None:
        """The next wanted extent that is neither held nor has failed.

        One that is still being filled has to end first: what it fetched for its earlier memory may be too old now.
        """
        key = next(iter(self._to_reserve), None)
        return None if key is None else Reserve(extent=self._target[key])

    def next_copy(self) -> Fill | None:
        """The next copy whose content may be fetched."""
        if (key := next(iter(self._to_fill), None)) is None:
            return None
        wanted = self._target[key]
        assert wanted.copy_from is not None, "only a copy is filled"
        self._filling.add(key)
        return Fill(extent=wanted, source=wanted.copy_from)

    def filled(self, done: Fill) -> None:
        """Note that a copy has its content, unless that was of no use."""
        key = done.extent.key
        held, wanted = self._held.get(key), self._target.get(key)
        if held is not None and held.state == "reserved" and (wanted is None or wanted.placed == held.placed):
            self._set_held(key, structs.replace(held, state="ready"))
        self.not_filled(done)

    def not_filled(self, tried: Fill) -> None:
        """Note that no more content is fetched for a copy."""
        self._filling.discard(tried.extent.key)
        self._review([tried.extent.key])

    def spoiled(self, key: ExtentKey, error: str) -> None:
        """Note that an extent's memory was released, because its content was of no use."""
        if (held := self._held.get(key)) is not None:
            self._set_held(key, structs.replace(held, state="failed", error=error))
            self._review([key])

    def begin(self, reservation: Reserve) -> None:
        """Note that a reservation has begun. It ends with `reserved` or `refused`."""
        self._under_way[reservation.extent.key] = reservation.extent.placed
        self._review([reservation.extent.key])

    def raised(self, done: RaiseGeneration) -> None:
        """Note that a fence is in place."""
        self._floors[done.region_id] = max(done.generation, self._floors.get(done.region_id, Generation(0)))
        self._review(self.wanted_keys([done.region_id]))

    def released(self, done: Release) -> None:
        """Note that an extent's memory was released."""
        self._set_held((done.region_id, done.index), None)
        self._review([(done.region_id, done.index)])

    def reserved(self, done: Reserve) -> None:
        """Note that an extent is backed. If the target has changed meanwhile, `next_fence` corrects that."""
        extent = done.extent
        self._under_way.pop(extent.key, None)
        state: Literal["ready", "reserved"] = "ready" if extent.copy_from is None else "reserved"
        self._set_held(extent.key, HeldState(state=state, size_bytes=extent.memory_bytes, placed=extent.placed))
        # Reserving may have set an older generation at the lender than it had, so it has to be raised again.
        self._floors[extent.region_id] = min(extent.generation, self._floors.get(extent.region_id, extent.generation))
        self._review([extent.key, *self.wanted_keys([extent.region_id])])

    def refused(self, tried: Reserve, error: str) -> None:
        """Note that a reservation has failed. It is reported until the coordinator drops it, and not tried again."""
        extent = tried.extent
        self._under_way.pop(extent.key, None)
        self._set_held(extent.key, _failed(extent, error))
        self._review([extent.key])

    def states(self) -> list[tuple[ExtentKey, HeldState]]:
        """All extents that are held or have failed, sorted."""
        return sorted(self._held.items())

    def state_of(self, key: ExtentKey) -> HeldState | None:
        """The state of one of them."""
        return self._held.get(key)

    def take_changed(self) -> set[ExtentKey]:
        """The extents whose state has changed since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def regions_held(self) -> dict[str, int]:
        """The number of extents that only this node has, per region name: what they lose when this node leaves."""
        return dict(Counter(extent.region for extent in self._alone()))

    def _alone(self) -> Iterator[WantedExtent]:
        for key, wanted in self._target.items():
            if key in self._held and self._held[key].state == "ready" and wanted.copy_from is None and wanted.is_alone:
                yield wanted

    def _is_wanted(self, key: ExtentKey, placed: int) -> bool:
        return key in self._target and self._target[key].placed == placed

    def _set_target(self, extents: Sequence[WantedExtent], replaced: Sequence[ExtentKey]) -> None:
        for key in replaced:
            del self._target[key]
            self._wanted_keys.pop(key[0], None)
        for extent in extents:
            self._target[extent.key] = extent
            self._wanted_keys.setdefault(extent.region_id, []).append(extent.key)
        self._review([*replaced, *(extent.key for extent in extents)])

    def _set_held(self, key: ExtentKey, held: HeldState | None) -> None:
        before, region_id = self._held.pop(key, None), key[0]
        if held is not None:
            self._held[key] = held
        self._changed.add(key)
        self.reserved_bytes += _memory_bytes(held) - _memory_bytes(before)
        self._held_counts[region_id] += (held is not None) - (before is not None)
        if not self._held_counts[region_id]:
            del self._held_counts[region_id]
            self._floors.pop(region_id, None)

    def _review(self, keys: Iterable[ExtentKey]) -> None:
        """Find out which steps are due for these extents."""
        for key in keys:
            wanted, held = self._target.get(key), self._reconciled(key)
            has_memory, is_filling = _memory_bytes(held) > 0, key in self._filling
            is_outdated = held is not None and not self._is_wanted(key, held.placed)
            is_unfenced = wanted is not None and self._floors.get(key[0], Generation(0)) < wanted.generation
            is_missing = wanted is not None and held is None and key not in self._under_way
            may_fill = wanted is not None and wanted.copy_from is not None and wanted.copy_from.fill
            _list_if(self._to_release, key, has_memory and is_outdated and not is_filling)
            _list_if(self._to_fence, key, has_memory and is_unfenced)
            _list_if(self._to_reserve, key, is_missing and not is_filling)
            _list_if(self._to_fill, key, may_fill and held is not None and not is_outdated and held.state == "reserved")

    def _reconciled(self, key: ExtentKey) -> HeldState | None:
        """The state of an extent, after the changes that need no step."""
        wanted, held = self._target.get(key), self._held.get(key)
        if held is not None and held.state == "failed" and not self._is_wanted(key, held.placed):
            self._set_held(key, held := None)
        if wanted is not None and wanted.is_backed and held is None and key not in self._under_way:
            # The coordinator's log was set back to an older copy. New memory would read as zeros.
            self._set_held(key, _failed(wanted, _RELEASED))
        elif wanted and held and wanted.placed == held.placed and wanted.memory_bytes > held.size_bytes:
            # A small extent grows in place.
            self._set_held(key, structs.replace(held, size_bytes=wanted.memory_bytes))
        return self._held.get(key)


def _failed(extent: WantedExtent, error: str) -> HeldState:
    return HeldState(state="failed", size_bytes=extent.memory_bytes, error=error, placed=extent.placed)


def _memory_bytes(held: HeldState | None) -> int:
    return 0 if held is None or held.state == "failed" else held.size_bytes


def _list_if(due: dict[ExtentKey, None], key: ExtentKey, is_due: bool) -> None:
    if is_due:
        due.setdefault(key)
    else:
        due.pop(key, None)
