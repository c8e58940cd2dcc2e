"""The client library: `connect`, and from there clusters, regions, attachments and the pager.

Descriptions of clusters, regions and objects are the coordinator's own message types.
"""

from weft.api.caches import CacheSummary
from weft.api.client.client import AsyncClient, Client
from weft.api.cluster import ClusterInfo, MemberBody, PeerInfo
from weft.api.endpoints import EndpointInfo
from weft.api.events import EventInfo, encode_event
from weft.api.nodes import NodeMemoryInfo
from weft.api.objects import ObjectInfo, ObjectList
from weft.api.overview import (
    ClusterOverview,
    EngineOverview,
    FailedJob,
    JobOverview,
    LogLine,
    NodeOverview,
    OverviewPart,
    ReceiptsOverview,
    RegionOverview,
    UserOverview,
)
from weft.api.receipts import CommitteeInfo
from weft.api.regions import (
    JOB_COMMAND_LENGTH_MAX,
    AttachmentInfo,
    ExtentInfo,
    JobUse,
    LayoutInfo,
    RegionInfo,
    RegionList,
)
from weft.client.cache import Cache
from weft.client.cluster import Cluster, connect
from weft.client.pager.start_pager import PagerHandle, start_pager
from weft.client.regions.attachment import Attachment
from weft.client.regions.region import Region
from weft.client.transfers.member import Member

__all__ = [
    "JOB_COMMAND_LENGTH_MAX",
    "AsyncClient",
    "Attachment",
    "AttachmentInfo",
    "Cache",
    "CacheSummary",
    "Client",
    "Cluster",
    "ClusterInfo",
    "ClusterOverview",
    "CommitteeInfo",
    "EndpointInfo",
    "EngineOverview",
    "EventInfo",
    "ExtentInfo",
    "FailedJob",
    "JobOverview",
    "JobUse",
    "LayoutInfo",
    "LogLine",
    "Member",
    "MemberBody",
    "NodeMemoryInfo",
    "NodeOverview",
    "ObjectInfo",
    "ObjectList",
    "OverviewPart",
    "PagerHandle",
    "PeerInfo",
    "ReceiptsOverview",
    "Region",
    "RegionInfo",
    "RegionList",
    "RegionOverview",
    "UserOverview",
    "connect",
    "encode_event",
    "start_pager",
]
