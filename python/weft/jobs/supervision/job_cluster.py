"""The parts of the supervisor that need the client. Only `cluster_link.py` imports this, when a job needs them."""

from weft.api.regions import JobUse
from weft.client.cluster import connect
from weft.client.connection.command_timeout import timeout_for
from weft.jobs.messages import describe_outage
from weft.jobs.pool_survey import OUTAGES, Survey, survey_pool
from weft.jobs.supervision.disk_report import DiskReport
from weft.jobs.supervision.job_use import command_line, job_use
from weft.jobs.supervision.lender_regions import LenderRegions
from weft.jobs.supervision.supervised_job import SupervisedJob


class JobCluster:
    """One job's connection to its cluster. It sends no request until it is used. Raises WeftError."""

    def __init__(self, url: str, job: SupervisedJob) -> None:
        self._url, self._job, self._command = url, job, command_line(job.command)
        self._cluster = connect(url, outage_timeout=job.outage.timeout_s)
        self.regions = LenderRegions(self._cluster, job.name, job.sizes, job.outage, job.send, self._job_use)
        self.disk_report = DiskReport(self._cluster, self._job_use, job.is_only_on_disk)

    def survey(self) -> Survey:
        """Ask what the pool can lend. An outage becomes the warning. Raises WeftError."""
        try:
            with connect(self._url, timeout=timeout_for(self._url)) as cluster:
                return survey_pool(cluster)
        except OUTAGES as failure:
            return Survey(0, describe_outage(str(failure)))

    def close(self) -> None:
        """Close the connections."""
        self._cluster.close()

    def _job_use(self) -> JobUse:
        job = self._job
        return job_use(job.name, self._command, job.sizes.local_bytes, job.use(), job.stalled())
