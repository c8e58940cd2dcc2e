"""Runs the pager of one job, gives it temporary regions and its budget, and reports to the user."""

import os
import signal
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import click
import msgspec

from weft.api.client.type_info import prepared
from weft.jobs.background import Release
from weft.jobs.diagnostics.heap_limits import HeapLimits
from weft.jobs.diagnostics.job_peak import JobPeak
from weft.jobs.diagnostics.oom_kills import OomWatch
from weft.jobs.diagnostics.system_failures import describe_system_failure
from weft.jobs.disk import Disk
from weft.jobs.messages import warn
from weft.jobs.outage_notice import OutageNotice
from weft.jobs.process_tree import descendants
from weft.jobs.sizes import Sizes
from weft.jobs.supervision import sampler
from weft.jobs.supervision.budget_keeper import BudgetKeeper
from weft.jobs.supervision.cluster_link import ClusterLink
from weft.jobs.supervision.disk_notice import DiskNotice
from weft.jobs.supervision.excess import describe_excess
from weft.jobs.supervision.pager_channel import PagerChannel
from weft.jobs.supervision.shortage import find_shortage
from weft.jobs.supervision.summary import Summary
from weft.jobs.supervision.supervised_job import SupervisedJob
from weft.jobs.supervision.temporary_regions import TemporaryRegions
from weft.jobs.supervision.unpaged_warning import UnpagedWarning
from weft.jobs.supervision.use import Use
from weft.jobs.supervision.watchdog import Watchdog
from weft.model.errors import BadArgument

_SHORTAGES: Final = (OSError, MemoryError, BadArgument)
"""`measure_memory` raises the last if it cannot open a file."""
_RETRY_S: Final = 0.5
_END_S: Final = 10.0
_SILENT_S: Final = 1.0
"""If no report follows the exit of a process for this long, it was the last one that was connected."""


class Supervisor:
    """Serves the processes below this one, in threads, until its `with` block ends."""

    def __init__(
        self,
        coordinator: str | None,
        region: str,
        command: Sequence[str],
        sizes: Sizes,
        disk: Disk,
        *,
        outage_timeout_s: float = 0.0,
        is_verbose: bool = False,
    ) -> None:
        """`region` begins the names of the temporary regions on lenders."""
        self.has_lost_page = False
        """Whether a process has needed a page that was lost."""
        self.has_lost_disk_page = False
        """Whether such a page was on a disk."""
        self._disk = disk
        self._sizes, self._is_verbose = sizes, is_verbose
        self._outage = OutageNotice(outage_timeout_s, lambda line: click.echo(line, err=True), self._kill)
        self._pager = PagerChannel(sizes)
        job = SupervisedJob(
            name=region,
            command=command,
            sizes=sizes,
            outage=self._outage,
            send=self._pager.send,
            use=self._use,
            stalled=lambda: self._summary.stalls.recent,
            is_only_on_disk=lambda: self._regions.is_only_on_disk,
        )
        self.cluster = ClusterLink(coordinator, job)
        self._regions: TemporaryRegions = TemporaryRegions(self.cluster, disk, self._pager.send)
        self._watches_cluster = coordinator is not None and disk.has_folder
        self._budget = BudgetKeeper(sizes, self._use, self._pager.send, lambda: self.cluster.reserved_bytes)
        self._disk_notice = DiskNotice(self._outage, lambda: disk.used_folders, warn)
        self._summary: Summary = Summary(Path(command[0]).name, time.monotonic(), self._outage, self._disk_notice, warn)
        self._oom_watch = OomWatch(
            sizes.local_bytes, self._prepare_oom_report, refusal=lambda: self._regions.refusal, may_grow=sizes.may_grow
        )
        self._unpaged = UnpagedWarning(sizes.local_bytes, self._use, lambda: self._budget.unpaged_bytes)
        self._heap_limits = HeapLimits()
        self._peak = JobPeak(lambda: self._summary.has_evicted)
        self._watchdog: Watchdog | None = None
        self._last_use, self._use_expires_s = Use(budget_bytes=sizes.local_bytes), float("inf")
        self._was_killed = self._is_leaving = self._has_left = False
        self._threads: list[threading.Thread] = []
        self._has_ended = threading.Event()

    @property
    def variable(self) -> str:
        """The value of WEFT_RUN, with which processes find the pager."""
        pager, sizes = self._pager, self._sizes
        outside = f"{sizes.remote_bytes + sizes.disk_bytes}{'+' if sizes.is_pool_unknown else ''}"
        return f"{pager.socket_name} {pager.secret} {sizes.local_bytes} {outside} {pager.socket_path}".strip()

    def start(self) -> None:
        """Begin to serve. The program's process exists already, so it inherits no thread's locks."""
        self._watchdog = Watchdog(self._pager.socket_name, self._pager.socket_path)
        self._pager.send_watchdog(self._watchdog.queue)
        serve = partial(self._pager.serve, self._outage.timeout_s)
        vital: dict[str, Callable[[], None]] = {"pager": serve, "reports": self._read, "regions": self._regions.serve}
        for name, work in vital.items():
            self._threads.append(_start_thread(name, partial(self._run_or_kill, work)))
        diagnostics = [self._oom_watch.note, self._unpaged.note, sampler.paced(self._heap_limits.note)]
        diagnostics += [sampler.paced(self._peak.note)] if self._is_verbose else []
        watches: dict[str, Callable[[threading.Event], None]] = {
            "processes": self._budget.watch_processes,
            "pressure": self._budget.watch_pressure,
            "other jobs": self._budget.watch_other_jobs,
            "diagnostics": partial(sampler.watch, lambda: self._use().managed_bytes(), diagnostics),
        }
        if self._watches_cluster:
            watches["cluster"] = self.cluster.watch
        for name, watch in watches.items():
            _start_thread(name, partial(self._keep_watching, watch))

    def note_stop_signal(self) -> None:
        """Note that the user wants the program to exit."""
        self._outage.note_signal(time.monotonic())

    def release(self) -> Release:
        """Have the job's processes fetch their pages and leave it, if those fit. Call this until they have."""
        if self._has_left:
            return Release(is_done=True)
        if not self._is_leaving:
            if shortage := find_shortage(self._use().absent_bytes):
                return Release(shortage=shortage)
            self._is_leaving = True
            self._pager.send("leave", {})
        return Release()

    def explain(self, status: int) -> None:
        """Print what may have made the job exit with this status."""
        if self._was_killed:
            return
        self._oom_watch.conclude(status)
        if self._unpaged.has_warned or self._oom_watch.has_reported or self.has_lost_page:
            # The cause is known, and a larger heap is no remedy for it.
            return
        has_failed = status not in (0, 128 + signal.SIGINT, 128 + signal.SIGTERM)
        # A heap of the disk's size would thrash.
        outside_bytes = self.cluster.remote_bytes or min(self._sizes.disk_bytes, self._sizes.local_bytes)
        advice = self._heap_limits.describe(self._sizes.local_bytes + outside_bytes)
        if advice is not None and outside_bytes and (has_failed or self._is_verbose):
            warn(advice)

    def __enter__(self) -> Self:
        self._budget.join_cgroup()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop the pager, free the job's remote memory, and print the summary."""
        ended_s = time.monotonic()
        self._has_ended.set()
        self._pager.stop()
        for thread in self._threads:
            thread.join(max(0.0, ended_s + _END_S - time.monotonic()))
        self._pager.close()
        self.cluster.close()
        self._budget.leave_cgroup()
        if self._watchdog is not None:
            self._watchdog.cancel()
        if error is None:
            self._summary.conclude(ended_s, is_verbose=self._is_verbose)
            if self._is_verbose and not self._summary.has_evicted:
                warn(self._peak.describe(self._summary.peak_bytes, self._sizes.local_bytes))

    def _run_or_kill(self, work: Callable[[], None]) -> None:
        """Run something without which the job would hang."""
        try:
            work()
        except BaseException as error:  # A panic in Rust is no `Exception`.
            if (description := describe_system_failure(error)) is None:
                raise
            warn(f"the job's pager has failed: {description}")
        finally:
            if not self._has_ended.is_set():
                self._kill()

    def _keep_watching(self, watch: Callable[[threading.Event], None]) -> None:
        """Run a sampler again after it has failed for lack of descriptors or memory."""
        while not self._has_ended.is_set():
            with suppress(*_SHORTAGES):
                return watch(self._has_ended)
            self._has_ended.wait(_RETRY_S)
        return None

    def _kill(self) -> None:
        self._was_killed = True
        for process in list(descendants(os.getpid())):
            with suppress(OSError):
                os.kill(process, signal.SIGKILL)

    def _read(self) -> None:
        try:
            for name, message in self._pager.receive():
                self._handle(name, message)
        finally:
            self._regions.stop()

    def _handle(self, name: str, message: dict[str, Any]) -> None:
        match name:
            case "use":
                self._note(msgspec.convert(message, prepared(Use)))
            case "region":
                self._regions.request(message["size_bytes"])
            case "release_region":
                self._regions.release(message["number"])
            case "region_state":
                self._regions.note_state(message.pop("number"), message)
            case "outage":
                self._outage.note(time.monotonic() - message["age_ms"] / 1_000, message["stalled_ms"] / 1_000)
            case "page_lost":
                self.has_lost_page = True
                self.has_lost_disk_page |= message["is_on_disk"]
            case "disk_failed":
                if self._disk.note_failure(message["folder"], message["detail"]):
                    warn(f"the job writes no more pages to the disk of {message['folder']}: {message['detail']}")
            case "left":
                self._has_left = True
            case "process_ended":
                self._use_expires_s = time.monotonic() + _SILENT_S
                self._summary.note_exit(message["name"], message["evicted_pages"])
            case "exceeded":
                warn(describe_excess(message["cause"], message["detail"]))

    def _note(self, use: Use) -> None:
        self._last_use, self._use_expires_s = use, float("inf")
        with suppress(*_SHORTAGES):
            self._budget.note(use)
        self._regions.report(use)
        self._regions.warn_of_quota(use)
        self._outage.check(time.monotonic())
        self._disk_notice.note(use, time.monotonic())
        with suppress(*_SHORTAGES):
            self._summary.note(use, time.monotonic(), self._regions.disk_reason)

    def _use(self) -> Use:
        is_current = time.monotonic() < self._use_expires_s
        return self._last_use if is_current else Use(budget_bytes=self._last_use.budget_bytes)

    def _prepare_oom_report(self, counter: Path, kills: int, explanation: str) -> None:
        if self._watchdog is not None:
            self._watchdog.explain_oom_kill(counter, kills, explanation)


def _start_thread(name: str, work: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=work, name=f"weft run {name}", daemon=True)
    thread.start()
    return thread
