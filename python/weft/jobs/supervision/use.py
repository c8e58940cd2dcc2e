"""The pager's periodic report."""

from msgspec import Struct


class ConnectedProcess(Struct, frozen=True):
    """A process and its managed resident memory. The `pid` is 0 if it is unknown."""

    pid: int
    resident_bytes: int


class Use(Struct, frozen=True, kw_only=True):
    """The memory of the whole job. The figures are 0 until it `is_paging`."""

    is_paging: bool = False
    budget_bytes: int = 0
    here_bytes: int = 0
    """Managed resident pages and the compressed tier."""
    stranded_bytes: int = 0
    """The part of those that must stay because remote memory is full."""
    unpaged_bytes: int = 0
    """Anonymous resident memory of connected processes that the pager does not manage."""
    compressed_bytes: int = 0
    compressed_memory_bytes: int = 0
    away_bytes: int = 0
    """Content that is only on lenders or disks."""
    disk_bytes: int = 0
    """The space that is in use on disks."""
    absent_bytes: int = 0
    """What fetching all pages would add."""
    peak_bytes: int = 0
    stalled_us: int = 0
    faults: int = 0
    install_calls: int = 0
    new_pages: int = 0
    restored_pages: int = 0
    remote_faults: int = 0
    remote_fault_us: int = 0
    compressed_faults: int = 0
    evicted_pages: int = 0
    estimates: tuple[int, int] = (0, 0)
    """Of `restored_pages` with a quarter more memory, and with a half more."""
    processes: tuple[ConnectedProcess, ...] = ()

    @property
    def evicted_bytes(self) -> int:
        """The memory that is compressed or remote."""
        return self.compressed_bytes + self.away_bytes

    def managed_bytes(self) -> dict[int, int]:
        """The managed resident memory of each connected process. Before paging begins, only its bound is known."""
        return {one.pid: one.resident_bytes if self.is_paging else self.budget_bytes for one in self.processes}
