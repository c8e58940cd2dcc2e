"""Fault statistics: the pager API's five numbers under its names, and the same for local and remote faults separately.

The definitions are the pager API's. The median of an even count is the mean of the middle two, rounded down. The 99th
percentile is element min(floor(0.99 n), n - 1) of the sorted list. Both are None before the first fault. The miss ratio
is remote faults over all faults, and 0.0 before the first.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Self

from msgspec import Struct

from weft.model.sizes import format_size


class PageHeat(Struct, frozen=True, kw_only=True):
    """What one pager has seen of a page of its shared range.

    `remote_faults` needed another node's copy, and `owner_changes` of them took the page from its owner. `owner` is the
    node that had it after the last one, or None if it has moved since.
    """

    page: int
    remote_faults: int
    owner_changes: int
    owner: int | None


class FaultStats(Struct, frozen=True, kw_only=True):
    """Page fault statistics of one mapping. Times are whole microseconds from the fault's arrival to its end.

    `budget_bytes` is how much of the window may be in local memory, `resident_bytes` how much is, and `shared_bytes`
    how much is the memory of lenders on this machine. `bytes_by_lender` is what was fetched.

    `compressed_bytes` of the window are here compressed, and take `compressed_memory_bytes` of `resident_bytes`.
    `away_bytes` are here in neither form.

    For `start_pager`, `hot_pages` are the 16 pages with the most remote faults, descending.
    """

    local_faults: int
    remote_faults: int
    median_latency_us: int | None
    p99_latency_us: int | None
    remote_miss_ratio: float
    local_median_latency_us: int | None = None
    local_p99_latency_us: int | None = None
    remote_median_latency_us: int | None = None
    remote_p99_latency_us: int | None = None
    local_histogram: tuple[tuple[int, int], ...] = ()
    remote_histogram: tuple[tuple[int, int], ...] = ()
    budget_bytes: int = 0
    resident_bytes: int = 0
    shared_bytes: int = 0
    compressed_bytes: int = 0
    compressed_memory_bytes: int = 0
    away_bytes: int = 0
    bytes_by_lender: Mapping[str, int] = {}
    counters: Mapping[str, int] = {}
    hot_pages: tuple[PageHeat, ...] = ()

    @property
    def evicted_pages(self) -> int:
        """Pages that were evicted, to the compressed tier or a lender."""
        return self.counters.get("pages_evicted", 0)

    @property
    def plain_bytes(self) -> int:
        """Bytes that are local and uncompressed."""
        return max(0, self.resident_bytes - self.compressed_memory_bytes)

    @property
    def saved_bytes(self) -> int:
        """The local memory that compression saves now."""
        return max(0, self.compressed_bytes - self.compressed_memory_bytes)

    @property
    def compressed_faults(self) -> int:
        """Local faults served from the compressed tier."""
        return self.counters.get("faults_compressed", 0)

    @property
    def faults(self) -> int:
        """The total of local and remote faults."""
        return self.local_faults + self.remote_faults

    @property
    def remote_fault_us_sum(self) -> int:
        """Total latency of the remote faults, in microseconds."""
        return sum(took_us * count for took_us, count in self.remote_histogram)

    def __repr__(self) -> str:
        """A line for people. The histograms alone would fill a screen."""
        took = "" if self.remote_median_latency_us is None else f", {self.remote_median_latency_us} µs each"
        compressed = f"{format_size(self.compressed_bytes)} compressed to {format_size(self.compressed_memory_bytes)}, "
        return (
            f"<FaultStats: {self.remote_faults:,} remote faults{took}, {self.local_faults:,} local; "
            f"{format_size(self.resident_bytes)} of {format_size(self.budget_bytes)} resident, "
            f"{(compressed if self.compressed_bytes else '')}{self.evicted_pages:,} pages evicted>"
        )

    @classmethod
    def from_native(cls, native: Mapping[str, Any]) -> Self:
        """Create from the Rust extension's dictionary. Values without a field of their own become counters."""
        fields: dict[str, Any] = {}
        counters: dict[str, int] = {}
        for name, value in native.items():
            if name in _FIELDS:
                fields[name] = _histogram(value) if name.endswith("_histogram") else value
            elif isinstance(value, int):
                counters[name] = value
        return cls(**fields, counters=counters)


_FIELDS = frozenset(FaultStats.__struct_fields__) - {"counters"}


def _histogram(buckets: Sequence[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    return tuple((int(upper_us), int(count)) for upper_us, count in buckets)
