"""The flows by which a node joins and leaves the cluster: find or found it, register, publish the endpoint.

The coordinator never founds a cluster by itself; the first node does. If two nodes are first at the same time, one of
them gets the error that the cluster exists, and joins it. Every step can be repeated without harm.
"""

import contextlib

from weft import __version__
from weft.agent.cloud_settings import CloudSettings
from weft.agent.settings import NodeSettings
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import Flow
from weft.api.cluster import ClusterInfo
from weft.api.engine_nodes import CapabilitiesBody, GpuBody, RegistrationBody
from weft.api.heartbeat import BeatBody, Observations
from weft.api.nodes import NodeBody
from weft.dataplane.rdma import RdmaRecord
from weft.model.errors import ClusterExists, ClusterNotFound, NodeExists, NotFound
from weft.model.ids import Incarnation, format_incarnation


def find_or_found(coordinator: CoordinatorApi, name: str) -> Flow[ClusterInfo]:
    """The cluster. Founds it if there is none."""
    try:
        return (yield from coordinator.cluster(members=False))
    except ClusterNotFound:
        with contextlib.suppress(ClusterExists):
            yield from coordinator.found(name)
    return (yield from coordinator.cluster(members=False))


def join(
    coordinator: CoordinatorApi,
    settings: NodeSettings,
    port: int,
    incarnation: Incarnation | None = None,
    rdma: RdmaRecord | None = None,
) -> Flow[None]:
    """Join with the memory server at `port`.

    An existing record is kept, but not its extents: the first heartbeat of this incarnation reports that they are lost,
    and how much is lent now. With an `incarnation`, that heartbeat is sent before the endpoint is replaced. So if
    another process runs under this name, it keeps both, and this one gets IncarnationRetired. In the cloud profile, a
    node registers through the node API, which updates an existing record.
    """
    if settings.cloud is not None and settings.cloud.registers:
        yield from coordinator.register_pools(_registration(settings, settings.cloud))
        yield from _begin_incarnation(coordinator, settings, incarnation)
    else:
        try:
            yield from coordinator.join(_description(settings))
        except NodeExists:
            yield from _begin_incarnation(coordinator, settings, incarnation)
    yield from coordinator.publish_endpoint(settings.name, settings.host, port, rdma)


def leave(coordinator: CoordinatorApi, settings: NodeSettings, timeout_s: float) -> Flow[None]:
    """Leave the cluster through the API that the node registered with."""
    if settings.cloud is not None and settings.cloud.registers:
        yield from coordinator.deregister_pools(settings.name, timeout_s)
    else:
        yield from coordinator.leave(settings.name, timeout_s)


def check_admitted(coordinator: CoordinatorApi, name: str, key: str) -> Flow[None]:
    """Raise NodeBanned while this machine must stay out."""
    with contextlib.suppress(NotFound):
        yield from coordinator.admission(name, key)


def _begin_incarnation(
    coordinator: CoordinatorApi, settings: NodeSettings, incarnation: Incarnation | None
) -> Flow[None]:
    """Send the first heartbeat of a new incarnation, if there is one."""
    if incarnation is not None:
        seen = Observations(lend_bytes=settings.lend_bytes)
        body = BeatBody(incarnation=format_incarnation(incarnation), generation=0, observations=seen)
        yield from coordinator.beat(settings.name, body)


def _description(settings: NodeSettings) -> NodeBody:
    return NodeBody(
        node_id=settings.name,
        hostname=settings.hostname,
        ip_address=settings.host,
        cpu_count=settings.cpu_count,
        memory_mb=settings.memory_bytes >> 20,
        status="active",
        lend_bytes=settings.lend_bytes,
    )


def _registration(settings: NodeSettings, cloud: CloudSettings) -> RegistrationBody:
    return RegistrationBody(
        node_id=settings.name,
        machine_id=cloud.machine_id,
        address=cloud.address,
        pools=list(cloud.pool_ids),
        capabilities=CapabilitiesBody(
            gpus=[
                GpuBody(device_id=gpu.device, name=gpu.name, vram_total_bytes=gpu.total_bytes) for gpu in settings.gpus
            ],
            cpu_cores=settings.cpu_count,
            ram_total_bytes=settings.memory_bytes,
        ),
        version=__version__,
    )
