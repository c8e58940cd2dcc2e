"""Reads the memory of processes from /proc."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class ProcessUse(NamedTuple):
    """The resident memory of a process."""

    name: str
    private_bytes: int
    shared_bytes: int


class Snapshot(NamedTuple):
    """The processes of a job at one moment, by their ids."""

    time_s: float
    uses: Mapping[int, ProcessUse]
    managed_bytes: Mapping[int, int]
    """What the pager manages of each connected process."""

    def unpaged_bytes(self, process: int) -> int:
        """Its private memory that the pager does not manage."""
        return max(0, self.uses[process].private_bytes - self.managed_bytes.get(process, 0))


def measure_process(process: int) -> ProcessUse:
    """All sizes are 0 if it has exited."""
    status = read_process_file(process, "status")
    name = status.partition("\n")[0].removeprefix("Name:\t")
    return ProcessUse(name, _size_in(status, "RssAnon"), _size_in(status, "RssShmem"))


def proportional_bytes(process: int) -> int:
    """Its anonymous memory, with its share of the pages that forks have in common. This scans its page tables."""
    return _size_in(read_process_file(process, "smaps_rollup"), "Pss_Anon")


def read_process_file(process: int, name: str) -> str:
    """Empty if the process has exited, or may not be inspected."""
    with suppress(OSError):
        return Path(f"/proc/{process}/{name}").read_bytes().decode(errors="replace")
    return ""


def _size_in(text: str, field: str) -> int:
    return int(text.partition(f"\n{field}:")[2].partition("kB")[0] or 0) << 10
