"""Connects a job to its cluster when it first needs a region, or has run for a moment. A short job never does."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from weft.jobs.diagnostics.system_failures import describe_system_failure
from weft.jobs.messages import warn
from weft.jobs.sizes import CLIENT_BYTES
from weft.jobs.supervision.supervised_job import SupervisedJob
from weft.model.errors import CapacityExceeded, WeftError

if TYPE_CHECKING:
    from weft.jobs.supervision.job_cluster import JobCluster
    from weft.jobs.supervision.lender_regions import LenderRegions

_DELAY_S: Final = 0.25
"""Loading the client takes about 0.1 s of a CPU, which would be much of a shorter job's time."""
_UNANSWERED_S: Final = 0.5
"""A job that exits after its coordinator has been silent for this long reports that."""


class ClusterLink:
    """Without a `url`, the job has no cluster. Thread-safe."""

    def __init__(self, url: str | None, job: SupervisedJob) -> None:
        self.remote_bytes = job.sizes.remote_bytes
        """As in `Sizes`, once the cluster has answered."""
        self._url, self._job = url, job
        self._cluster: JobCluster | None = None
        self._connecting = threading.Lock()
        self._is_pool_unknown = job.sizes.is_pool_unknown
        self._is_surveying = False
        self._asked_s: float | None = None
        """When the survey that is still unanswered began."""
        self._concluding = threading.Lock()
        self._is_closed = False
        self._client_failure = ""
        """The cause and the remedy, once the client has failed. A half-loaded client is not tried again."""
        if url is not None and not self._is_pool_unknown:
            self._connect()

    @property
    def reserved_bytes(self) -> int:
        """The memory that this process has yet to take for the client."""
        return CLIENT_BYTES if self._is_pool_unknown else 0

    @property
    def needs_finalization(self) -> bool:
        """Whether Python should run its exit handlers, of which only the client has any.

        They must not run during a survey, because OpenSSL's would free what the survey's thread uses.
        """
        return self._cluster is not None and not self._is_surveying

    def regions(self) -> LenderRegions:
        """The maker of the job's regions on lenders. Raises WeftError."""
        return self._connect().regions

    @contextmanager
    def using_client(self) -> Iterator[None]:
        """Turn a failure of the client itself into a warning and a refusal, so that a running job can use its disk.

        The client is loaded while the job runs. By then its package may have been replaced, or a limit reached.
        """
        try:
            yield
        except WeftError, OSError:
            raise
        except Exception as failure:
            if not self._job.sizes.is_pool_unknown:
                raise
            description = describe_system_failure(failure) or (
                f"{type(failure).__name__}: {failure}; if Weft was upgraded meanwhile, start the job again, and "
                "otherwise run `weft doctor`"
            )
            with self._concluding:
                if not (self._client_failure or self._is_closed):
                    warn(f"the job uses the local disk, because Weft's client has failed: {description}")
                self._client_failure = f"Weft's client has failed: {description}"
            raise CapacityExceeded(self._client_failure) from failure

    def discard_late_region(self) -> None:
        """Free a region that came after the pager had stopped waiting for it."""
        if self._cluster is not None:
            self._cluster.regions.close()

    def watch(self, has_ended: threading.Event) -> None:
        """Check the cluster unless that was done before the start, and then keep `weft top` informed of the disk."""
        if self._is_pool_unknown and not has_ended.wait(_DELAY_S):
            self._survey()
        if self._cluster is not None:
            self._cluster.disk_report.watch(has_ended)

    def close(self) -> None:
        """Close the connection, without waiting for a survey."""
        with self._concluding:
            self._is_closed = True
            if self._asked_s is not None and (silent_s := time.monotonic() - self._asked_s) >= _UNANSWERED_S:
                warn(
                    f"the job has ended, and the coordinator has not answered it for {silent_s:.1f} s; check the "
                    "cluster with `weft status`, or run jobs without it with `--remote 0`"
                )
        if self._cluster is not None:
            self._cluster.disk_report.await_withdrawal()
            self._cluster.close()

    def _survey(self) -> None:
        with self._concluding:
            if self._is_closed:
                return
            self._is_surveying = True
        lack = None
        try:
            cluster = self._connect()
            self._asked_s = time.monotonic()
            with self.using_client():
                self.remote_bytes, lack = cluster.survey()
        except WeftError as failure:
            if not self._client_failure:
                lack = f"the job cannot use its cluster, and uses the local disk instead: {failure}"
        finally:
            self._job.send("pool", {"free_bytes": self.remote_bytes})
            with self._concluding:
                if lack is not None and not self._is_closed:
                    warn(lack)
                self._asked_s, self._is_surveying = None, False
        self._is_pool_unknown = False

    def _connect(self) -> JobCluster:
        if self._url is None:
            raise CapacityExceeded(
                "the job has no lenders; raise --local, or start a cluster with `weft up` and leave out `--remote 0`"
            )
        with self._connecting, self.using_client():
            if self._client_failure:
                raise CapacityExceeded(self._client_failure)
            if self._cluster is None:
                from weft.jobs.supervision.job_cluster import JobCluster

                self._cluster = JobCluster(self._url, self._job)
            return self._cluster
