"""Chooses a job's cluster and its sizes, by asking the coordinator."""

import os
from typing import Final

from msgspec.structs import replace

from weft import config
from weft.api.client.own_actor import own_user
from weft.client.cluster import connect
from weft.client.connection.command_timeout import TIMEOUT_S, timeout_for
from weft.jobs.job_sizes import JobSizes
from weft.jobs.messages import describe_outage, warn
from weft.jobs.pool_survey import OUTAGES, survey_pool
from weft.jobs.sizes import REMOTE_BYTES_MIN, Sizes, plan_sizes, plan_sizes_alone
from weft.model.errors import Unreachable
from weft.model.sizes import parse_size
from weft.model.stripes import STRIPE_BYTES

_ALONE: Final = (
    "no cluster found and no disk to use, so memory over --local is only compressed; start a cluster with `weft up`, "
    "or pass `--remote 0` to skip this check"
)


def plan(
    coordinator: str | None, local: str | None, remote: str | None, replicas: int, *, may_be_alone: bool, has_disk: bool
) -> tuple[str | None, Sizes]:
    """The coordinator's URL, and the program's memory. Without a URL, it has only that of this machine.

    Without a disk, a cluster that the user has named or set up must answer: its memory is counted on.
    """
    with connect(coordinator, timeout=timeout_for(coordinator)) as cluster:
        try:
            free_bytes, lack = survey_pool(cluster)
        except OUTAGES as failure:
            is_wanted = coordinator is not None or remote is not None or replicas > 1
            is_absent = isinstance(failure, Unreachable) and not config.names_coordinator(os.environ)
            if may_be_alone and is_absent and not is_wanted:
                if not has_disk:
                    warn(_ALONE)
                return None, plan_sizes_alone(local)
            if not has_disk:
                raise
            free_bytes, lack = 0, describe_outage(str(failure))
        sizes = plan_sizes(local, remote, replicas, free_bytes)
        if lack is not None:
            warn(lack)
        return ",".join(cluster.urls), sizes


def plan_in_job(planned: JobSizes, url: str, remote: str | None, replicas: int) -> tuple[str | None, Sizes]:
    """The same with the pool of `weft job`."""
    if remote is not None and parse_size(remote) == 0:
        return None, planned.plan_alone()
    with connect(url, timeout=TIMEOUT_S) as cluster:
        members = cluster.describe().members
    # What they offer now may still be low because of the job's previous program.
    lent_bytes = {str(member.node_id): max(member.lend_bytes, member.lend_bytes_max) for member in members}
    sizes, lack = planned.plan(lent_bytes, remote, replicas)
    if lack is not None and planned.tasks.is_first:
        warn(lack)
    return url if sizes.remote_bytes else None, sizes


def within_quota(url: str, sizes: Sizes) -> Sizes:
    """Shrink a swap area to what is left of the user's quota. If too little is left, the coordinator explains that."""
    with connect(url, timeout=TIMEOUT_S) as cluster:
        left_bytes = cluster.ask(cluster.coordinator.quotas()).left_bytes(own_user())
    if left_bytes is None:
        return sizes
    fitting_bytes = left_bytes // sizes.replicas // STRIPE_BYTES * STRIPE_BYTES
    return replace(sizes, remote_bytes=min(sizes.remote_bytes, max(REMOTE_BYTES_MIN, fitting_bytes)))
