# Made from the route table by `python -m tests.house.references`.
# fmt: off
# ruff: noqa
from collections.abc import Mapping, Sequence
from typing import Any, Literal

import weft.api.array_rows
import weft.api.arrays
import weft.api.attributes
import weft.api.caches
import weft.api.chain
import weft.api.cluster
import weft.api.coordinators
import weft.api.endpoints
import weft.api.engine_nodes
import weft.api.heartbeat
import weft.api.items
import weft.api.ledger
import weft.api.names
import weft.api.nodes
import weft.api.objects
import weft.api.overview
import weft.api.placement
import weft.api.quotas
import weft.api.ranges
import weft.api.receipts
import weft.api.regions
import weft.api.secret
import weft.api.state
import weft.model.access
import weft.model.array
import weft.model.keyring
import weft.model.object_name
import weft.model.receipt_file

class Operations:
    def found_cluster(self, *, name: str, nodes: Sequence[weft.api.nodes.NodeBody | Mapping[str, Any]] = ..., timeout: float | None = ...) -> weft.api.cluster.ClusterCreated:
        """Create the cluster with its first nodes. (POST /cluster)"""
    def show_cluster(self, *, members: bool = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.ClusterInfo:
        """The cluster, its totals and its members. (GET /cluster)"""
    def destroy_cluster(self, *, timeout: float | None = ...) -> weft.api.cluster.ClusterDestroyedBody:
        """Remove the cluster and everything in it. (DELETE /cluster)"""
    def show_metrics(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.MetricsBody:
        """The cluster's metrics as JSON; the coordinator's, as Prometheus text, if Accept names text/plain. (GET /metrics)"""
    def show_page(self, gpa: str | int, *, region: str | None = ..., range: str | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.PageBody:
        """The node that holds a page of a region, or owns a page of a range. (GET /pages/{gpa})"""
    def show_health(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.HealthBody:
        """The health of the coordinator. (GET /health)"""
    def register_node(self, *, node_id: int | str, hostname: str, ip_address: str, cpu_count: int, memory_mb: int, status: Literal['joining', 'active', 'leaving', 'failed'] = ..., endpoint: weft.api.endpoints.EndpointBody | Mapping[str, Any] | None = ..., lend_bytes: int = ..., timeout: float | None = ...) -> weft.api.nodes.NodeJoined:
        """Join the cluster. (POST /nodes)"""
    def remove_node(self, node_id: str | int, *, ban: bool = ..., timeout: float | None = ...) -> weft.api.nodes.NodeRemovedBody:
        """Remove a node and its endpoint. Its data is lost. (DELETE /nodes/{node_id})"""
    def register_storage_node(self, *, id: str, zone: str, addr: str, capacity_gb: int = ..., timeout: float | None = ...) -> weft.api.nodes.Done:
        """Register a storage node, or update it. (POST /register)"""
    def list_storage_nodes(self, *, at_least: int | None = ..., timeout: float | None = ...) -> list[weft.api.nodes.StorageNodeInfo]:
        """All nodes, sorted by id. (GET /nodes)"""
    def show_storage_node(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.StorageNodeInfo:
        """One node. (GET /node/{node_id})"""
    def show_node_stats(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.StatsInfo:
        """The last reported load of a node; found is false if there is none. (GET /node/{node_id}/stats)"""
    def take_node_stats(self, node_id: str | int, *, cpu_free: float, ram_free_mb: float, gpu_free: float = ..., latency_ms: float = ..., io_pressure: float = ..., timeout: float | None = ...) -> weft.api.nodes.StatsTaken:
        """Report the load of a node. (POST /node/{node_id}/stats)"""
    def drain_node(self, node_id: str | int, *, timeout: float | None = ...) -> weft.api.nodes.NodeStanding:
        """Drain a node: assign it no new work, and migrate its region memory to other nodes. It stays drained after going offline. (POST /nodes/{node_id}/drain)"""
    def show_node_memory(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.NodeMemoryInfo:
        """A node's region memory, how much of it can be migrated, and what is lost if the node fails. (GET /nodes/{node_id}/memory)"""
    def check_admission(self, node_id: str | int, *, key: str | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.Done:
        """Succeeds unless an operator has removed the machine of this name or key. (GET /nodes/{node_id}/admission)"""
    def resume_node(self, node_id: str | int, *, key: str | None = ..., timeout: float | None = ...) -> weft.api.nodes.NodeStanding:
        """Resume a drained node, so that it gets work again, or let a banned one rejoin. (POST /nodes/{node_id}/resume)"""
    def register_endpoint(self, node_id: str | int, *, transport_type: Literal['tcp', 'rdma'], tcp_addr: str | None = ..., tcp_port: int | None = ..., rdma_qpn: int | None = ..., rdma_lid: int | None = ..., rdma_gid: str | None = ..., rdma_psn: int | None = ..., timeout: float | None = ...) -> weft.api.endpoints.EndpointRegisteredBody:
        """Register one half of a node's endpoint, which replaces that half and becomes the preferred one. (POST /nodes/{node_id}/endpoint)"""
    def show_endpoint(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.endpoints.EndpointInfo:
        """A node's endpoint. (GET /nodes/{node_id}/endpoint)"""
    def list_endpoints(self, *, since: int | None = ..., source: str = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.endpoints.EndpointList:
        """The endpoints of all nodes; with since, only those that changed since an earlier response. (GET /endpoints)"""
    def beat(self, node_id: str | int, *, incarnation: str, generation: int, wait_ms: int = ..., observations: weft.api.heartbeat.Observations | Mapping[str, Any] = ..., timeout: float | None = ...) -> weft.api.heartbeat.BeatReply:
        """A node's heartbeat. Returns immediately if the node's target has changed, otherwise after wait_ms. (POST /nodes/{node_id}/beat)"""
    def report_uploads(self, node_id: str | int, *, incarnation: str, store: weft.api.heartbeat.StoreReport | Mapping[str, Any], timeout: float | None = ...) -> weft.api.nodes.Done:
        """A node's report of the objects that clients have stored on it. Its heartbeat keeps waiting. (POST /nodes/{node_id}/uploads)"""
    def join_range(self, *, name: str, size_bytes: int, total_nodes: int, node_id: int, incarnation: str, host: str, port: int, timeout: float | None = ...) -> weft.api.ranges.RangeInfo:
        """Append a pager to a range, in place of an earlier incarnation on its node. (POST /ranges)"""
    def get_range(self, range_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ranges.RangeInfo:
        """The members of a range; none if it does not exist. (GET /ranges/{range_id})"""
    def leave_range(self, range_id: str | int, serial: str | int, *, timeout: float | None = ...) -> weft.api.ranges.RangeInfo:
        """Remove a member from a range, if it is still there. (DELETE /ranges/{range_id}/members/{serial})"""
    def plan_region(self, *, name: str, size_bytes: int, lenders: int | None = ..., replicas: int | Literal['default'] | None = ..., temporary: bool = ..., borrower: str | None = ..., array: weft.model.array.ArrayDescription | Mapping[str, Any] | None = ..., timeout: float | None = ...) -> weft.api.regions.RegionInfo:
        """Plan a region over the lent memory. (POST /regions)"""
    def list_regions(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.regions.RegionList:
        """All regions, and how much memory is lent and free. (GET /regions)"""
    def show_region(self, name: str | int, *, wait_ms: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.regions.RegionInfo:
        """A region. With wait_ms, waits while it is only planned. (GET /regions/{name})"""
    def delete_region(self, name: str | int, *, force: bool = ..., if_temporary: bool = ..., wait_ms: int = ..., timeout: float | None = ...) -> weft.api.regions.RegionDeleting:
        """Delete a region. It is removed once every live lender has released it. (DELETE /regions/{name})"""
    def seal_region(self, name: str | int, *, timeout: float | None = ...) -> weft.api.regions.RegionInfo:
        """Make a region read-only, so that any number of programs can read it. (POST /regions/{name}/seal)"""
    def unseal_region(self, name: str | int, *, timeout: float | None = ...) -> weft.api.regions.RegionInfo:
        """Make a sealed region writable again. It must have no attachments. (POST /regions/{name}/unseal)"""
    def add_replicas(self, name: str | int, *, replicas: int, timeout: float | None = ...) -> weft.api.regions.RegionInfo:
        """Raise a region's number of replicas. The copies are made in the background. (POST /regions/{name}/replicas)"""
    def open_attachment(self, name: str | int, *, mode: Literal['read', 'exclusive', 'private', 'shared'], holder: str, takeover: bool = ..., timeout: float | None = ...) -> weft.api.regions.AttachmentOpenedBody:
        """Attach a region. Returns a grant once every lender knows the new generation. (POST /regions/{name}/attachments)"""
    def renew_attachment(self, name: str | int, attachment_id: str | int, *, timeout: float | None = ...) -> weft.api.regions.GrantRenewed:
        """Renew an attachment's lease. (POST /regions/{name}/attachments/{attachment_id}/renew)"""
    def tell_faults(self, name: str | int, attachment_id: str | int, *, local_faults: int = ..., remote_faults: int = ..., remote_fault_us_sum: int = ..., budget_bytes: int = ..., resident_bytes: int = ..., evicted_pages: int = ..., layout_generation: int = ..., extents: Sequence[weft.api.regions.ExtentReads | Mapping[str, Any]] = ..., compressed: weft.api.regions.CompressedUse | Mapping[str, Any] = ..., job: weft.api.regions.JobUse | Mapping[str, Any] = ..., timeout: float | None = ...) -> weft.api.regions.FaultsTaken:
        """Report the page faults of an attachment. (POST /regions/{name}/attachments/{attachment_id}/faults)"""
    def tell_refusals(self, name: str | int, attachment_id: str | int, *, node_ids: Sequence[str], timeout: float | None = ...) -> weft.api.regions.RegionInfo:
        """Report lenders that do not accept an attachment's pages; returns the region without their replicas. (POST /regions/{name}/attachments/{attachment_id}/refusals)"""
    def close_attachment(self, name: str | int, attachment_id: str | int, *, local_faults: int = ..., remote_faults: int = ..., remote_fault_us_sum: int = ..., timeout: float | None = ...) -> weft.api.regions.AttachmentDetached:
        """Close an attachment, and report its total page faults. (DELETE /regions/{name}/attachments/{attachment_id})"""
    def grant_array(self, name: str | int, *, holder: str, failed: Sequence[str] = ..., generation: int = ..., repair: bool = ..., forwards: bool = ..., timeout: float | None = ...) -> weft.api.arrays.ArrayGrant:
        """A grant for an array's elements. Waits up to 100 ms while the array is only planned. Lenders reject the grant once the array is sealed or its layout changes. (POST /regions/{name}/grants)"""
    def publish_region(self, name: str | int, *, alias: str, keeps_existing: bool = ..., seals: bool = ..., timeout: float | None = ...) -> weft.api.regions.RegionInfo:
        """Atomically assign an alias to a sealed region. The previous region is deleted after its last reader detaches. (POST /regions/{name}/publish)"""
    def resize_array(self, name: str | int, *, region_id: str, row_bytes: int, rows: int, appends: bool = ..., seen_position: int = ..., timeout: float | None = ...) -> weft.api.array_rows.Resized:
        """Set an array's length, or atomically take rows at its end. The caller then tells the lenders. (POST /regions/{name}/rows)"""
    def report_cleared_rows(self, name: str | int, *, region_id: str, cut_count: int, timeout: float | None = ...) -> weft.api.nodes.Done:
        """Report that an array's removed rows were zeroed, so that it may grow again. (POST /regions/{name}/cleared)"""
    def repair_array(self, name: str | int, *, region_id: str, row_bytes: int, timeout: float | None = ...) -> weft.api.nodes.Done:
        """Replace an array's lost extents. Their rows stay lost until they are rewritten. (POST /regions/{name}/repair)"""
    def report_rewritten_rows(self, name: str | int, *, region_id: str, cut_count: int, rows: Sequence[Sequence[int]], timeout: float | None = ...) -> weft.api.nodes.Done:
        """Report that lost rows of a repaired array were rewritten. (POST /regions/{name}/rewritten)"""
    def show_attributes(self, name: str | int, *, region_id: str, created_at: str, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.attributes.AttributesInfo:
        """The attributes of an array. (GET /regions/{name}/attributes)"""
    def change_attributes(self, name: str | int, *, region_id: str, created_at: str, values: Mapping[str, str] = ..., removed: Sequence[str] = ..., clears: bool = ..., timeout: float | None = ...) -> weft.api.attributes.AttributesStored:
        """Atomically set and remove attributes of an array. Together they can have 64 KiB. (POST /regions/{name}/attributes)"""
    def list_items(self, *, search: str = ..., user: str = ..., unused_ms: int = ..., order: Literal['health', 'name', 'owner', 'size', 'age', 'last_use'] = ..., reverse: bool = ..., offset: int = ..., limit: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.ItemPage:
        """A page of the regions, arrays, shared values, VMs and jobs, with owner, age, last use and health. (GET /items)"""
    def show_item(self, *, name: str, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.ItemDetail:
        """An item, and where its parts are. (GET /item)"""
    def list_risks(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.RiskList:
        """The machines whose failure may lose data. (GET /risks)"""
    def show_risk(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.MachineRisk:
        """What would be lost if a machine failed now. (GET /nodes/{node_id}/risk)"""
    def register_pool_node(self, *, node_id: str, machine_id: str, address: str, pools: Sequence[str] = ..., capabilities: weft.api.engine_nodes.CapabilitiesBody | Mapping[str, Any] = ..., version: str | None = ..., timeout: float | None = ...) -> weft.api.engine_nodes.RegistrationReply:
        """Register a node that runs engines, or update it. It must send heartbeats from then on. (POST /v2/nodes/register)"""
    def heartbeat(self, node_id: str | int, *, timestamp: str | None = ..., pools: Sequence[weft.api.engine_nodes.PoolBody | Mapping[str, Any]] = ..., timeout: float | None = ...) -> weft.api.engine_nodes.HeartbeatReply:
        """A node's heartbeat, with the current state of its pools. (POST /v2/nodes/{node_id}/heartbeat)"""
    def deregister_pool_node(self, node_id: str | int, *, timeout: float | None = ...) -> None:
        """Remove a node and everything that belongs to it. (DELETE /v2/nodes/{node_id})"""
    def list_pool_nodes(self, *, status: Literal['Registering', 'Online', 'Draining', 'Offline', 'Failed'] | Literal['registering', 'online', 'draining', 'offline', 'failed'] | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.engine_nodes.PoolNodeList:
        """All nodes, with status, age of the last heartbeat, pools and bound engines. (GET /v2/nodes)"""
    def list_engines(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.engine_nodes.EngineList:
        """All ready engines that an adapter is bound to. (GET /engines)"""
    def place_key(self, hash: str | int, *, rf: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> list[str]:
        """The nodes that should store a key, in order of preference. No zone repeats until all zones are used. (GET /placement/{hash})"""
    def schedule(self, *, cpu_req: float | None = ..., ram_req_mb: float | None = ..., gpu_req: float | None = ..., max_latency_ms: float | None = ..., io_tolerance: float | None = ..., explain: bool = ..., timeout: float | None = ...) -> weft.api.placement.Scheduled:
        """The best node for a workload; with explain=1, also the result for every node. (POST /schedule)"""
    def configure_scheduler(self, *, w_cpu: float = ..., w_ram: float = ..., w_gpu: float = ..., w_latency: float = ..., w_io: float = ..., normalised: bool = ..., timeout: float | None = ...) -> weft.api.placement.SchedulerConfiguredBody:
        """Set the scheduler's weights. An omitted weight is set to the storage API's default. (POST /scheduler/config)"""
    def show_scheduler_config(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.placement.SchedulerConfigInfo:
        """The scheduler's current weights. (GET /scheduler/config)"""
    def place_job(self, *, model: str | None = ..., vram_bytes: int | None = ..., devices: Sequence[int | str] | None = ..., session: str | None = ..., placement: weft.api.placement.PinBody | Mapping[str, Any] | None = ..., strategy: Literal['round-robin', 'least-loaded', 'random'] | None = ..., priority: Literal['interactive', 'batch'] = ..., wait_ms: int = ..., lease_ms: int = ..., timeout: float | None = ...) -> weft.api.placement.JobPlaced:
        """Select an engine for a job. With lease_ms, hold its slot; with wait_ms, wait for a free one. (POST /v2/placements)"""
    def show_job(self, placement_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.placement.JobPlaced:
        """A job's slot; WORKER_RESET if the job was lost with its node. (GET /v2/placements/{placement_id})"""
    def renew_job(self, placement_id: str | int, *, timeout: float | None = ...) -> weft.api.placement.JobPlaced:
        """Restart the lease of a job's slot. (POST /v2/placements/{placement_id}/renew)"""
    def end_job(self, placement_id: str | int, *, timeout: float | None = ...) -> None:
        """Finish a job and free its slot. Idempotent. (DELETE /v2/placements/{placement_id})"""
    def show_availability(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.placement.Availability:
        """The available models, and the nodes that have them. (GET /v2/catalog/availability)"""
    def register_object(self, *, hash: str, size: int, rf: int = ..., timeout: float | None = ...) -> weft.api.nodes.Done:
        """Register an object. Only the first registration of a hash has an effect. (POST /object/register)"""
    def delete_object(self, hash: str | int, *, timeout: float | None = ...) -> weft.api.nodes.Done:
        """Delete an object. Its holders delete their copies after their next heartbeats. (DELETE /object/{hash})"""
    def show_object(self, hash: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectInfo:
        """An object, and the nodes that have a copy. (GET /object/{hash})"""
    def mark_replica_missing(self, *, hash: str, node_id: int | str, timeout: float | None = ...) -> weft.api.nodes.Done:
        """Report that a node does not have a copy. Has no effect if none is recorded. (POST /replica/mark_missing)"""
    def mark_replica_healed(self, *, hash: str, node_id: int | str, timeout: float | None = ...) -> weft.api.nodes.Done:
        """Report that a node has a copy. (POST /replica/mark_healed)"""
    def list_objects(self, *, under_replicated: bool = ..., absent: bool = ..., after: str = ..., limit: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectList:
        """Objects sorted by hash: all, under-replicated ones, or those with no copy. (GET /objects)"""
    def begin_upload(self, *, hash: str, size: int, rf: int = ..., timeout: float | None = ...) -> weft.api.objects.Upload:
        """Register an object, and return the nodes that should store it. (POST /objects)"""
    def show_object_holders(self, hash: str | int, *, nodes: str = ..., wait_ms: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectInfo:
        """An object and its holders. With wait_ms, waits until the given nodes have reported a copy. (GET /objects/{hash}/holders)"""
    def show_object_targets(self, hash: str | int, *, without: str = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectTargets:
        """The nodes that should store an object. (GET /objects/{hash}/targets)"""
    def name_object(self, *, name: str, hash: str, attributes: weft.model.object_name.FileAttributes | Mapping[str, Any] | None = ..., with_replaced: bool = ..., only_attributes: bool = ..., expected: str | None = ..., timeout: float | None = ...) -> weft.api.names.NameInfo:
        """Assign a name to an object, replacing any previous assignment. (POST /names)"""
    def list_names(self, *, under: str = ..., after: str = ..., limit: int = ..., itself: bool = ..., shallow: bool = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.names.NameList:
        """Names in sorted order: all, or those under a folder. (GET /names)"""
    def show_name(self, object_name: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.names.NameInfo:
        """The object that a name refers to. (GET /names/{object_name})"""
    def locate_name(self, *, name: str, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.names.NameLocation:
        """The object that a name refers to, and the nodes that have a copy. (GET /objects/named)"""
    def unname_object(self, object_name: str | int, *, with_object: bool = ..., expected: str | None = ..., timeout: float | None = ...) -> weft.api.names.NameRemoved:
        """Remove a name. (DELETE /names/{object_name})"""
    def define_cache(self, *, name: str, size_bytes: int | None = ..., timeout: float | None = ...) -> weft.api.caches.CacheInfo:
        """Create a cache, or change its size. (POST /caches)"""
    def list_caches(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.caches.CacheList:
        """The caches, with their blocks, hits, misses and evictions. (GET /caches)"""
    def show_cache(self, name: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.caches.CacheInfo:
        """A cache and its lenders. (GET /caches/{name})"""
    def clear_cache(self, name: str | int, *, timeout: float | None = ...) -> weft.api.caches.CacheInfo:
        """Remove all blocks of a cache. Programs that have it open see misses within a few seconds. (POST /caches/{name}/clear)"""
    def delete_cache(self, name: str | int, *, timeout: float | None = ...) -> weft.api.caches.CacheDeletedBody:
        """Delete a cache and its entries. (DELETE /caches/{name})"""
    def set_quota(self, *, user: str, size_bytes: int, timeout: float | None = ...) -> weft.api.quotas.QuotaList:
        """Set a user's quota, or the default. One below the use deletes nothing. (POST /quotas)"""
    def list_quotas(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.quotas.QuotaList:
        """The limit and the use of each user. (GET /quotas)"""
    def remove_quota(self, user: str | int, *, timeout: float | None = ...) -> weft.api.quotas.QuotaList:
        """Remove a user's own quota, or with `*` the default. (DELETE /quotas/{user})"""
    def post_blob(self, *, data_hex: str, receipt: bool = ..., timeout: float | None = ...) -> weft.api.ledger.BlobPosted:
        """Store bytes in a data availability layer. (POST /da/post)"""
    def show_blob(self, commitment: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.BlobInfo:
        """Read a blob by its commitment, from any layer that has it, and verify it. (GET /da/blob/{commitment})"""
    def show_da_metrics(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.DaMetrics:
        """Request counts of the active layer. (GET /da/metrics)"""
    def show_da_routing(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.DaRouting:
        """The active layer, and which layers are healthy. (GET /da/routing)"""
    def show_fallback_status(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.FallbackStatus:
        """Whether a fallback is in use, and why. (GET /fallback/status)"""
    def list_fallback_pending(self, *, at_least: int | None = ..., timeout: float | None = ...) -> list[weft.api.ledger.PendingInfo]:
        """Blobs not confirmed in the primary, oldest first, up to 1000. (GET /fallback/pending)"""
    def reconcile(self, *, timeout: float | None = ...) -> weft.api.ledger.ReconcileReport:
        """Copy all pending blobs to the primary now, including stuck ones. (POST /fallback/reconcile)"""
    def compare_layers(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.ConsistencyReport:
        """Compare the blobs in the primary with those in the fallbacks and with the log. (GET /fallback/consistency)"""
    def show_ready(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.ReadyBody:
        """200 if a healthy layer would accept a write now, otherwise 503. (GET /ready)"""
    def show_system_info(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.SystemInfo:
        """A summary of the coordinator. (GET /system/info)"""
    def show_ledger(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.LedgerInfo:
        """How far the log is committed and available, and every layer. (GET /ledger)"""
    def list_pending(self, *, after: int = ..., limit: int = ..., stuck: bool | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.PendingLines:
        """One page of the pending blobs, or only of the stuck ones. (GET /ledger/pending)"""
    def watch_events(self, *, since: str = ..., follow: bool = ..., at_least: int | None = ..., timeout: float | None = ...) -> None:
        """All events after a position, as server-sent events (text/event-stream). Each is an EventInfo. (GET /events)"""
    def show_overview(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.overview.OverviewPart:
        """A summary of the cluster; once a second, as server-sent events, if Accept names text/event-stream. (GET /overview)"""
    def report_disk_job(self, *, job: weft.api.regions.JobUse | Mapping[str, Any], holder: str, is_last: bool = ..., timeout: float | None = ...) -> weft.api.nodes.Done:
        """Report a job of `weft run` that has pages on its disk, and none on lenders. (POST /overview/jobs)"""
    def show_ui(self, *, at_least: int | None = ..., timeout: float | None = ...) -> None:
        """The dashboard page. It contains no data itself. (GET /ui)"""
    def show_state(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.state.StateInfo:
        """The coordinator's state: position, log digest, state digest and counts. (GET /state)"""
    def take_snapshot(self, *, timeout: float | None = ...) -> weft.api.state.SnapshotTaken:
        """Take a snapshot now, and store it in the layers. (POST /state/snapshot)"""
    def rebuild_state(self, *, source: str = ..., timeout: float | None = ...) -> weft.api.state.RebuildReport:
        """Rebuild a second state from the journal or from layers, and compare it with the live one. (POST /state/rebuild)"""
    def announce_coordinator(self, *, address: str, timeout: float | None = ...) -> weft.api.coordinators.CoordinatorsReply:
        """A follower tells the writer its address, which clients then use after a failover. (POST /coordinators)"""
    def report_coordinator_engines(self, *, address: str, pools: Sequence[weft.api.engine_nodes.PoolBody | Mapping[str, Any]], timeout: float | None = ...) -> weft.api.coordinators.EnginesReply:
        """A follower reports the engines that are registered on its machine, so that the writer uses them too. (POST /coordinators/engines)"""
    def show_chain(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.chain.ChainStatus:
        """The members of the chain with their heights, and how many more may fail. (GET /chain)"""
    def poll_member(self, *, member: int, height: int, supports: int | None = ..., timeout: float | None = ...) -> weft.api.chain.MemberState:
        """A member checks that another one responds and has its blocks. (POST /chain/polls)"""
    def complain_of_writer(self, *, term: int, signature: str, timeout: float | None = ...) -> weft.api.chain.MemberState:
        """Have this member vote to replace the writer, as `weft chain replace-writer` does. (POST /chain/complaints)"""
    def show_secret_status(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.secret.SecretStatus:
        """The machines that hold the cluster's secret, and its last rotation. It contains no secret. (GET /secret)"""
    def report_keyring(self, *, node_id: str | None = ..., address: str = ..., key: str, actor: str = ..., from_environment: bool = ..., phase: weft.model.keyring.Phase | str, proof: str, signature: str = ..., timeout: float | None = ...) -> weft.api.secret.KeyringTarget:
        """A node or a follower presents its machine's key, and learns its next step in a rotation. (POST /secret/reports)"""
    def advance_rotation(self, *, rotation: weft.model.access.Rotation | Mapping[str, Any], sealed_secrets: Mapping[str, str] = ..., key: str, signature: str = ..., timeout: float | None = ...) -> weft.api.secret.SecretStatus:
        """Begin or continue a rotation of the secret, as `weft secret rotate` does. (POST /secret/rotation)"""
    def request_receipt(self, *, workload: str, rf: int = ..., timeout: float | None = ...) -> weft.api.receipts.ReceiptRequestedBody:
        """Place a workload, and have the committee certify the placement. Idempotent. (POST /receipts)"""
    def list_receipts(self, *, after: int = ..., limit: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.receipts.ReceiptLines:
        """One page of the receipts, signed or not. (GET /receipts)"""
    def show_receipt(self, workload: str | int, *, wait_ms: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.model.receipt_file.SignedReceipt:
        """A workload's latest receipt, which verifies offline. With wait_ms, waits while it is not signed. (GET /receipts/{workload})"""
    def show_committee(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.receipts.CommitteeInfo:
        """The coordinators that sign receipts together, and their public key. (GET /committee)"""
    def form_committee(self, *, replace: bool = ..., timeout: float | None = ...) -> weft.api.receipts.CommitteeInfo:
        """Start a new epoch: all configured coordinators generate a new key, and the old committee hands over. (POST /committee)"""
    def take_peer_message(self, *, envelope: str, timeout: float | None = ...) -> weft.api.receipts.PeerMessage:
        """A message from another coordinator of the committee. Messages are authenticated, and need no token. (POST /peer/message)"""
    create_cluster = found_cluster
    get_cluster = show_cluster
    get_endpoint = show_endpoint
    list_all_endpoints = list_endpoints
    heartbeat_node = heartbeat
    deregister_node = deregister_pool_node
    list_nodes = list_storage_nodes
    get_node = show_storage_node
    get_node_stats = show_node_stats
    update_node_stats = take_node_stats
    get_placement = place_key
    schedule_workload = schedule
    set_scheduler_config = configure_scheduler
    get_object = show_object
    get_da_metrics = show_da_metrics
    get_da_routing = show_da_routing
    get_fallback_status = show_fallback_status
    get_pending_blobs = list_fallback_pending
    trigger_reconciliation = reconcile
    get_consistency_report = compare_layers
    health_check = show_health
    readiness_check = show_ready
    system_info = show_system_info

class AsyncOperations:
    async def found_cluster(self, *, name: str, nodes: Sequence[weft.api.nodes.NodeBody | Mapping[str, Any]] = ..., timeout: float | None = ...) -> weft.api.cluster.ClusterCreated: ...
    async def show_cluster(self, *, members: bool = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.ClusterInfo: ...
    async def destroy_cluster(self, *, timeout: float | None = ...) -> weft.api.cluster.ClusterDestroyedBody: ...
    async def show_metrics(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.MetricsBody: ...
    async def show_page(self, gpa: str | int, *, region: str | None = ..., range: str | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.PageBody: ...
    async def show_health(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.cluster.HealthBody: ...
    async def register_node(self, *, node_id: int | str, hostname: str, ip_address: str, cpu_count: int, memory_mb: int, status: Literal['joining', 'active', 'leaving', 'failed'] = ..., endpoint: weft.api.endpoints.EndpointBody | Mapping[str, Any] | None = ..., lend_bytes: int = ..., timeout: float | None = ...) -> weft.api.nodes.NodeJoined: ...
    async def remove_node(self, node_id: str | int, *, ban: bool = ..., timeout: float | None = ...) -> weft.api.nodes.NodeRemovedBody: ...
    async def register_storage_node(self, *, id: str, zone: str, addr: str, capacity_gb: int = ..., timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def list_storage_nodes(self, *, at_least: int | None = ..., timeout: float | None = ...) -> list[weft.api.nodes.StorageNodeInfo]: ...
    async def show_storage_node(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.StorageNodeInfo: ...
    async def show_node_stats(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.StatsInfo: ...
    async def take_node_stats(self, node_id: str | int, *, cpu_free: float, ram_free_mb: float, gpu_free: float = ..., latency_ms: float = ..., io_pressure: float = ..., timeout: float | None = ...) -> weft.api.nodes.StatsTaken: ...
    async def drain_node(self, node_id: str | int, *, timeout: float | None = ...) -> weft.api.nodes.NodeStanding: ...
    async def show_node_memory(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.NodeMemoryInfo: ...
    async def check_admission(self, node_id: str | int, *, key: str | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def resume_node(self, node_id: str | int, *, key: str | None = ..., timeout: float | None = ...) -> weft.api.nodes.NodeStanding: ...
    async def register_endpoint(self, node_id: str | int, *, transport_type: Literal['tcp', 'rdma'], tcp_addr: str | None = ..., tcp_port: int | None = ..., rdma_qpn: int | None = ..., rdma_lid: int | None = ..., rdma_gid: str | None = ..., rdma_psn: int | None = ..., timeout: float | None = ...) -> weft.api.endpoints.EndpointRegisteredBody: ...
    async def show_endpoint(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.endpoints.EndpointInfo: ...
    async def list_endpoints(self, *, since: int | None = ..., source: str = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.endpoints.EndpointList: ...
    async def beat(self, node_id: str | int, *, incarnation: str, generation: int, wait_ms: int = ..., observations: weft.api.heartbeat.Observations | Mapping[str, Any] = ..., timeout: float | None = ...) -> weft.api.heartbeat.BeatReply: ...
    async def report_uploads(self, node_id: str | int, *, incarnation: str, store: weft.api.heartbeat.StoreReport | Mapping[str, Any], timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def join_range(self, *, name: str, size_bytes: int, total_nodes: int, node_id: int, incarnation: str, host: str, port: int, timeout: float | None = ...) -> weft.api.ranges.RangeInfo: ...
    async def get_range(self, range_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ranges.RangeInfo: ...
    async def leave_range(self, range_id: str | int, serial: str | int, *, timeout: float | None = ...) -> weft.api.ranges.RangeInfo: ...
    async def plan_region(self, *, name: str, size_bytes: int, lenders: int | None = ..., replicas: int | Literal['default'] | None = ..., temporary: bool = ..., borrower: str | None = ..., array: weft.model.array.ArrayDescription | Mapping[str, Any] | None = ..., timeout: float | None = ...) -> weft.api.regions.RegionInfo: ...
    async def list_regions(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.regions.RegionList: ...
    async def show_region(self, name: str | int, *, wait_ms: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.regions.RegionInfo: ...
    async def delete_region(self, name: str | int, *, force: bool = ..., if_temporary: bool = ..., wait_ms: int = ..., timeout: float | None = ...) -> weft.api.regions.RegionDeleting: ...
    async def seal_region(self, name: str | int, *, timeout: float | None = ...) -> weft.api.regions.RegionInfo: ...
    async def unseal_region(self, name: str | int, *, timeout: float | None = ...) -> weft.api.regions.RegionInfo: ...
    async def add_replicas(self, name: str | int, *, replicas: int, timeout: float | None = ...) -> weft.api.regions.RegionInfo: ...
    async def open_attachment(self, name: str | int, *, mode: Literal['read', 'exclusive', 'private', 'shared'], holder: str, takeover: bool = ..., timeout: float | None = ...) -> weft.api.regions.AttachmentOpenedBody: ...
    async def renew_attachment(self, name: str | int, attachment_id: str | int, *, timeout: float | None = ...) -> weft.api.regions.GrantRenewed: ...
    async def tell_faults(self, name: str | int, attachment_id: str | int, *, local_faults: int = ..., remote_faults: int = ..., remote_fault_us_sum: int = ..., budget_bytes: int = ..., resident_bytes: int = ..., evicted_pages: int = ..., layout_generation: int = ..., extents: Sequence[weft.api.regions.ExtentReads | Mapping[str, Any]] = ..., compressed: weft.api.regions.CompressedUse | Mapping[str, Any] = ..., job: weft.api.regions.JobUse | Mapping[str, Any] = ..., timeout: float | None = ...) -> weft.api.regions.FaultsTaken: ...
    async def tell_refusals(self, name: str | int, attachment_id: str | int, *, node_ids: Sequence[str], timeout: float | None = ...) -> weft.api.regions.RegionInfo: ...
    async def close_attachment(self, name: str | int, attachment_id: str | int, *, local_faults: int = ..., remote_faults: int = ..., remote_fault_us_sum: int = ..., timeout: float | None = ...) -> weft.api.regions.AttachmentDetached: ...
    async def grant_array(self, name: str | int, *, holder: str, failed: Sequence[str] = ..., generation: int = ..., repair: bool = ..., forwards: bool = ..., timeout: float | None = ...) -> weft.api.arrays.ArrayGrant: ...
    async def publish_region(self, name: str | int, *, alias: str, keeps_existing: bool = ..., seals: bool = ..., timeout: float | None = ...) -> weft.api.regions.RegionInfo: ...
    async def resize_array(self, name: str | int, *, region_id: str, row_bytes: int, rows: int, appends: bool = ..., seen_position: int = ..., timeout: float | None = ...) -> weft.api.array_rows.Resized: ...
    async def report_cleared_rows(self, name: str | int, *, region_id: str, cut_count: int, timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def repair_array(self, name: str | int, *, region_id: str, row_bytes: int, timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def report_rewritten_rows(self, name: str | int, *, region_id: str, cut_count: int, rows: Sequence[Sequence[int]], timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def show_attributes(self, name: str | int, *, region_id: str, created_at: str, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.attributes.AttributesInfo: ...
    async def change_attributes(self, name: str | int, *, region_id: str, created_at: str, values: Mapping[str, str] = ..., removed: Sequence[str] = ..., clears: bool = ..., timeout: float | None = ...) -> weft.api.attributes.AttributesStored: ...
    async def list_items(self, *, search: str = ..., user: str = ..., unused_ms: int = ..., order: Literal['health', 'name', 'owner', 'size', 'age', 'last_use'] = ..., reverse: bool = ..., offset: int = ..., limit: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.ItemPage: ...
    async def show_item(self, *, name: str, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.ItemDetail: ...
    async def list_risks(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.RiskList: ...
    async def show_risk(self, node_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.items.MachineRisk: ...
    async def register_pool_node(self, *, node_id: str, machine_id: str, address: str, pools: Sequence[str] = ..., capabilities: weft.api.engine_nodes.CapabilitiesBody | Mapping[str, Any] = ..., version: str | None = ..., timeout: float | None = ...) -> weft.api.engine_nodes.RegistrationReply: ...
    async def heartbeat(self, node_id: str | int, *, timestamp: str | None = ..., pools: Sequence[weft.api.engine_nodes.PoolBody | Mapping[str, Any]] = ..., timeout: float | None = ...) -> weft.api.engine_nodes.HeartbeatReply: ...
    async def deregister_pool_node(self, node_id: str | int, *, timeout: float | None = ...) -> None: ...
    async def list_pool_nodes(self, *, status: Literal['Registering', 'Online', 'Draining', 'Offline', 'Failed'] | Literal['registering', 'online', 'draining', 'offline', 'failed'] | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.engine_nodes.PoolNodeList: ...
    async def list_engines(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.engine_nodes.EngineList: ...
    async def place_key(self, hash: str | int, *, rf: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> list[str]: ...
    async def schedule(self, *, cpu_req: float | None = ..., ram_req_mb: float | None = ..., gpu_req: float | None = ..., max_latency_ms: float | None = ..., io_tolerance: float | None = ..., explain: bool = ..., timeout: float | None = ...) -> weft.api.placement.Scheduled: ...
    async def configure_scheduler(self, *, w_cpu: float = ..., w_ram: float = ..., w_gpu: float = ..., w_latency: float = ..., w_io: float = ..., normalised: bool = ..., timeout: float | None = ...) -> weft.api.placement.SchedulerConfiguredBody: ...
    async def show_scheduler_config(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.placement.SchedulerConfigInfo: ...
    async def place_job(self, *, model: str | None = ..., vram_bytes: int | None = ..., devices: Sequence[int | str] | None = ..., session: str | None = ..., placement: weft.api.placement.PinBody | Mapping[str, Any] | None = ..., strategy: Literal['round-robin', 'least-loaded', 'random'] | None = ..., priority: Literal['interactive', 'batch'] = ..., wait_ms: int = ..., lease_ms: int = ..., timeout: float | None = ...) -> weft.api.placement.JobPlaced: ...
    async def show_job(self, placement_id: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.placement.JobPlaced: ...
    async def renew_job(self, placement_id: str | int, *, timeout: float | None = ...) -> weft.api.placement.JobPlaced: ...
    async def end_job(self, placement_id: str | int, *, timeout: float | None = ...) -> None: ...
    async def show_availability(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.placement.Availability: ...
    async def register_object(self, *, hash: str, size: int, rf: int = ..., timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def delete_object(self, hash: str | int, *, timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def show_object(self, hash: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectInfo: ...
    async def mark_replica_missing(self, *, hash: str, node_id: int | str, timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def mark_replica_healed(self, *, hash: str, node_id: int | str, timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def list_objects(self, *, under_replicated: bool = ..., absent: bool = ..., after: str = ..., limit: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectList: ...
    async def begin_upload(self, *, hash: str, size: int, rf: int = ..., timeout: float | None = ...) -> weft.api.objects.Upload: ...
    async def show_object_holders(self, hash: str | int, *, nodes: str = ..., wait_ms: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectInfo: ...
    async def show_object_targets(self, hash: str | int, *, without: str = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.objects.ObjectTargets: ...
    async def name_object(self, *, name: str, hash: str, attributes: weft.model.object_name.FileAttributes | Mapping[str, Any] | None = ..., with_replaced: bool = ..., only_attributes: bool = ..., expected: str | None = ..., timeout: float | None = ...) -> weft.api.names.NameInfo: ...
    async def list_names(self, *, under: str = ..., after: str = ..., limit: int = ..., itself: bool = ..., shallow: bool = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.names.NameList: ...
    async def show_name(self, object_name: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.names.NameInfo: ...
    async def locate_name(self, *, name: str, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.names.NameLocation: ...
    async def unname_object(self, object_name: str | int, *, with_object: bool = ..., expected: str | None = ..., timeout: float | None = ...) -> weft.api.names.NameRemoved: ...
    async def define_cache(self, *, name: str, size_bytes: int | None = ..., timeout: float | None = ...) -> weft.api.caches.CacheInfo: ...
    async def list_caches(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.caches.CacheList: ...
    async def show_cache(self, name: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.caches.CacheInfo: ...
    async def clear_cache(self, name: str | int, *, timeout: float | None = ...) -> weft.api.caches.CacheInfo: ...
    async def delete_cache(self, name: str | int, *, timeout: float | None = ...) -> weft.api.caches.CacheDeletedBody: ...
    async def set_quota(self, *, user: str, size_bytes: int, timeout: float | None = ...) -> weft.api.quotas.QuotaList: ...
    async def list_quotas(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.quotas.QuotaList: ...
    async def remove_quota(self, user: str | int, *, timeout: float | None = ...) -> weft.api.quotas.QuotaList: ...
    async def post_blob(self, *, data_hex: str, receipt: bool = ..., timeout: float | None = ...) -> weft.api.ledger.BlobPosted: ...
    async def show_blob(self, commitment: str | int, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.BlobInfo: ...
    async def show_da_metrics(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.DaMetrics: ...
    async def show_da_routing(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.DaRouting: ...
    async def show_fallback_status(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.FallbackStatus: ...
    async def list_fallback_pending(self, *, at_least: int | None = ..., timeout: float | None = ...) -> list[weft.api.ledger.PendingInfo]: ...
    async def reconcile(self, *, timeout: float | None = ...) -> weft.api.ledger.ReconcileReport: ...
    async def compare_layers(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.ConsistencyReport: ...
    async def show_ready(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.ReadyBody: ...
    async def show_system_info(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.SystemInfo: ...
    async def show_ledger(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.LedgerInfo: ...
    async def list_pending(self, *, after: int = ..., limit: int = ..., stuck: bool | None = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.ledger.PendingLines: ...
    async def watch_events(self, *, since: str = ..., follow: bool = ..., at_least: int | None = ..., timeout: float | None = ...) -> None: ...
    async def show_overview(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.overview.OverviewPart: ...
    async def report_disk_job(self, *, job: weft.api.regions.JobUse | Mapping[str, Any], holder: str, is_last: bool = ..., timeout: float | None = ...) -> weft.api.nodes.Done: ...
    async def show_ui(self, *, at_least: int | None = ..., timeout: float | None = ...) -> None: ...
    async def show_state(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.state.StateInfo: ...
    async def take_snapshot(self, *, timeout: float | None = ...) -> weft.api.state.SnapshotTaken: ...
    async def rebuild_state(self, *, source: str = ..., timeout: float | None = ...) -> weft.api.state.RebuildReport: ...
    async def announce_coordinator(self, *, address: str, timeout: float | None = ...) -> weft.api.coordinators.CoordinatorsReply: ...
    async def report_coordinator_engines(self, *, address: str, pools: Sequence[weft.api.engine_nodes.PoolBody | Mapping[str, Any]], timeout: float | None = ...) -> weft.api.coordinators.EnginesReply: ...
    async def show_chain(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.chain.ChainStatus: ...
    async def poll_member(self, *, member: int, height: int, supports: int | None = ..., timeout: float | None = ...) -> weft.api.chain.MemberState: ...
    async def complain_of_writer(self, *, term: int, signature: str, timeout: float | None = ...) -> weft.api.chain.MemberState: ...
    async def show_secret_status(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.secret.SecretStatus: ...
    async def report_keyring(self, *, node_id: str | None = ..., address: str = ..., key: str, actor: str = ..., from_environment: bool = ..., phase: weft.model.keyring.Phase | str, proof: str, signature: str = ..., timeout: float | None = ...) -> weft.api.secret.KeyringTarget: ...
    async def advance_rotation(self, *, rotation: weft.model.access.Rotation | Mapping[str, Any], sealed_secrets: Mapping[str, str] = ..., key: str, signature: str = ..., timeout: float | None = ...) -> weft.api.secret.SecretStatus: ...
    async def request_receipt(self, *, workload: str, rf: int = ..., timeout: float | None = ...) -> weft.api.receipts.ReceiptRequestedBody: ...
    async def list_receipts(self, *, after: int = ..., limit: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.api.receipts.ReceiptLines: ...
    async def show_receipt(self, workload: str | int, *, wait_ms: int = ..., at_least: int | None = ..., timeout: float | None = ...) -> weft.model.receipt_file.SignedReceipt: ...
    async def show_committee(self, *, at_least: int | None = ..., timeout: float | None = ...) -> weft.api.receipts.CommitteeInfo: ...
    async def form_committee(self, *, replace: bool = ..., timeout: float | None = ...) -> weft.api.receipts.CommitteeInfo: ...
    async def take_peer_message(self, *, envelope: str, timeout: float | None = ...) -> weft.api.receipts.PeerMessage: ...
    create_cluster = found_cluster
    get_cluster = show_cluster
    get_endpoint = show_endpoint
    list_all_endpoints = list_endpoints
    heartbeat_node = heartbeat
    deregister_node = deregister_pool_node
    list_nodes = list_storage_nodes
    get_node = show_storage_node
    get_node_stats = show_node_stats
    update_node_stats = take_node_stats
    get_placement = place_key
    schedule_workload = schedule
    set_scheduler_config = configure_scheduler
    get_object = show_object
    get_da_metrics = show_da_metrics
    get_da_routing = show_da_routing
    get_fallback_status = show_fallback_status
    get_pending_blobs = list_fallback_pending
    trigger_reconciliation = reconcile
    get_consistency_report = compare_layers
    health_check = show_health
    readiness_check = show_ready
    system_info = show_system_info
