"""Says which links of a cluster are encrypted, for `weft status`, `weft doctor` and `weft encryption`."""

from collections.abc import Mapping

from msgspec import Struct

from weft.api.cluster import ClusterInfo
from weft.api.endpoints import EndpointInfo
from weft.dataplane.encryption import is_encrypting
from weft.model.wording import name_some


class Protection(Struct, frozen=True, kw_only=True):
    """The links of a cluster. `gaps` has a sentence for each kind that is not encrypted."""

    summary: str
    gaps: list[str]
    is_complete: bool = False


def describe_protection(url: str, cluster: ClusterInfo, endpoints: Mapping[str, EndpointInfo]) -> Protection:
    """Call it after a request to the coordinator at `url`, whose answer has the cluster's setting."""
    active = [member for member in cluster.members if member.status == "active"]
    unheard = [str(member.node_id) for member in active if member.lend_bytes and not member.has_reported]
    # Programs that are nodes lend nothing, and do not say.
    kinds = {str(member.node_id): member.protection for member in active if member.protection}
    gaps = [
        f"not encrypted: TCP to {name_some(names)}{remark}"
        for kind, remark in (
            ("checksums", ""),
            ("none", ", and without checksums (WEFT_CHECKSUMS=off)"),
        )
        if (names := [name for name, found in kinds.items() if found == kind])
    ]
    is_all_checksummed = set(kinds.values()) <= {"checksums"}
    if by_rdma := [name for name in kinds if name in endpoints and endpoints[name].transport_type == "rdma"]:
        gaps.append(f"not encrypted: RDMA to {name_some(by_rdma)}; restart them without WEFT_RDMA to use TCP")
    if not is_encrypting() and not url.lower().startswith("https://"):
        if is_all_checksummed:
            return Protection(summary="encryption: off, with checksums; `weft encryption on` turns it on", gaps=[])
        gaps.append("not encrypted: requests to the coordinator; `weft encryption on` protects them")
    if not gaps:
        nodes = f"all nodes but {name_some(unheard)} (no heartbeat yet)" if unheard else "all nodes"
        return Protection(
            summary=f"encryption: on (TLS 1.3), to {nodes} and to the coordinator", gaps=[], is_complete=True
        )
    is_partial = is_encrypting() or "tls" in kinds.values()
    return Protection(summary=f"encryption: {'partly on' if is_partial else 'off'}", gaps=gaps)
