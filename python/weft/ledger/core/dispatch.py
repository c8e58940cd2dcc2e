"""Dispatches commands and events to the functions that handle them.

`decide` checks a command against a view and returns the events that carry it out, or raises `Rejected`; it changes
nothing, and trusts no field or signature of the command. `apply` applies one event to a draft and cannot fail, because
`decide` has refused everything that could. Both use a table, and a test checks that every command and every event is in
it.
"""

from collections.abc import Callable
from typing import Any, Final

from weft.ledger.core import (
    access,
    array_attributes,
    array_length,
    array_memory,
    attachment,
    cache,
    cluster,
    endpoint,
    extent_replicas,
    node,
    object_names,
    quota,
    receipt,
    region,
    shared_value,
    workload_scheduler,
)
from weft.ledger.core import object as objects
from weft.ledger.core import range as ranges
from weft.ledger.core.command_fields import check_fields
from weft.ledger.core.command_signatures import check_signatures
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.state import Draft, View
from weft.model import commands, events
from weft.model.commands import Command
from weft.model.events import Event

DECISIONS: Final[dict[type, Callable[[View, Any, DecisionContext], tuple[Event, ...]]]] = {
    commands.OpenLedger: cluster.decide_open_ledger,
    commands.OpenTerm: cluster.decide_open_term,
    commands.FoundCluster: cluster.decide_found,
    commands.DestroyCluster: cluster.decide_destroy,
    commands.RegisterNode: node.decide_register_node,
    commands.DescribeNode: node.decide_describe_node,
    commands.DrainNode: node.decide_drain_node,
    commands.ResumeNode: node.decide_resume_node,
    commands.PurgeNode: node.decide_purge_node,
    commands.RemoveNode: node.decide_remove_node,
    commands.AdmitBeat: node.decide_admit_beat,
    commands.GiveUpNode: node.decide_give_up_node,
    commands.RegisterEndpoint: endpoint.decide_register_endpoint,
    commands.PlanRegion: region.decide_plan_region,
    commands.ConfirmRegion: region.decide_confirm_region,
    commands.FailRegion: region.decide_fail_region,
    commands.LoseExtents: region.decide_lose_extents,
    commands.PlanExtentCopy: extent_replicas.decide_plan_extent_copy,
    commands.BeginExtentCopy: extent_replicas.decide_begin_extent_copy,
    commands.FinishExtentCopy: extent_replicas.decide_finish_extent_copy,
    commands.DropReplica: extent_replicas.decide_drop_replica,
    commands.AddReplicas: extent_replicas.decide_add_replicas,
    commands.AdjustReplicas: extent_replicas.decide_adjust_replicas,
    commands.ResizeArray: array_length.decide_resize_array,
    commands.ClearRows: array_length.decide_clear_rows,
    commands.RewriteRows: array_length.decide_rewrite_rows,
    commands.ReserveRows: array_memory.decide_reserve_rows,
    commands.RepairArray: array_memory.decide_repair_array,
    commands.SettleExtents: array_memory.decide_settle_extents,
    commands.SealRegion: region.decide_seal_region,
    commands.UnsealRegion: region.decide_unseal_region,
    commands.PublishRegion: shared_value.decide_publish_region,
    commands.ChangeAttributes: array_attributes.decide_change_attributes,
    commands.DeleteRegion: region.decide_delete_region,
    commands.FinishRegion: region.decide_finish_region,
    commands.OpenAttachment: attachment.decide_open_attachment,
    commands.CloseAttachment: attachment.decide_close_attachment,
    commands.ConfigureScheduler: workload_scheduler.decide_configure_scheduler,
    commands.RegisterObject: objects.decide_register_object,
    commands.DeleteObject: objects.decide_delete_object,
    commands.MarkMissing: objects.decide_mark_missing,
    commands.MarkHealed: objects.decide_mark_healed,
    commands.ReportReplicas: objects.decide_report_replicas,
    commands.RequestReceipt: receipt.decide_request_receipt,
    commands.RecordReceipts: receipt.decide_record_receipts,
    commands.FormCommittee: receipt.decide_form_committee,
    commands.NameObject: object_names.decide_name_object,
    commands.UnnameObject: object_names.decide_unname_object,
    commands.DefineCache: cache.decide_define_cache,
    commands.SetCacheLenders: cache.decide_set_cache_lenders,
    commands.ClearCache: cache.decide_clear_cache,
    commands.DeleteCache: cache.decide_delete_cache,
    commands.SetQuota: quota.decide_set_quota,
    commands.RemoveQuota: quota.decide_remove_quota,
    commands.JoinRange: ranges.decide_join_range,
    commands.LeaveRange: ranges.decide_leave_range,
    commands.BanMachine: node.decide_ban_machine,
    commands.PresentKey: node.decide_present_key,
    commands.AdvanceRotation: access.decide_advance_rotation,
}

NEEDS_SILENT_NODES: Final = frozenset(
    {
        commands.PlanRegion,
        commands.DeleteRegion,
        commands.FinishRegion,
        commands.PublishRegion,
        commands.ReserveRows,
        commands.RepairArray,
    }
)
"""The commands whose decision depends on which nodes are silent. For the others, that need not be computed."""

APPLICATIONS: Final[dict[type, Callable[[Draft, Any], None]]] = {
    events.LedgerOpened: cluster.apply_ledger_opened,
    events.TermOpened: cluster.apply_term_opened,
    events.ClusterFounded: cluster.apply_cluster_founded,
    events.ClusterDestroyed: cluster.apply_cluster_destroyed,
    events.NodeRegistered: node.apply_node_registered,
    events.NodeDescribed: node.apply_node_described,
    events.NodeAppeared: node.apply_node_appeared,
    events.NodeDrained: node.apply_node_drained,
    events.NodeResumed: node.apply_node_resumed,
    events.NodeRemoved: node.apply_node_removed,
    events.NodeIncarnated: node.apply_node_incarnated,
    events.NodeLost: node.apply_node_lost,
    events.NodeReturned: node.apply_node_returned,
    events.LendingChanged: node.apply_lending_changed,
    events.EndpointRegistered: endpoint.apply_endpoint_registered,
    events.RegionPlanned: region.apply_region_planned,
    events.RegionReady: region.apply_region_ready,
    events.RegionFailed: region.apply_region_failed,
    events.ExtentsLost: region.apply_extents_lost,
    events.ExtentCopyPlanned: extent_replicas.apply_extent_copy_planned,
    events.ExtentCopyBegun: extent_replicas.apply_extent_copy_begun,
    events.ExtentCopied: extent_replicas.apply_extent_copied,
    events.ExtentReplicaDropped: extent_replicas.apply_extent_replica_dropped,
    events.ReplicasChanged: extent_replicas.apply_replicas_changed,
    events.ArrayCut: array_length.apply_array_cut,
    events.ArrayGrown: array_length.apply_array_grown,
    events.RowsRewritten: array_length.apply_rows_rewritten,
    events.ExtentsPlaced: array_memory.apply_extents_placed,
    events.ExtentsBacked: array_memory.apply_extents_backed,
    events.RowsLost: array_memory.apply_rows_lost,
    events.RegionSealed: region.apply_region_sealed,
    events.RegionUnsealed: region.apply_region_unsealed,
    events.RegionPublished: shared_value.apply_region_published,
    events.AttributesChanged: array_attributes.apply_attributes_changed,
    events.RegionDeletionBegun: region.apply_region_deletion_begun,
    events.RegionRemoved: region.apply_region_removed,
    events.AttachmentOpened: attachment.apply_attachment_opened,
    events.AttachmentClosed: attachment.apply_attachment_closed,
    events.SchedulerConfigured: workload_scheduler.apply_scheduler_configured,
    events.ObjectRegistered: objects.apply_object_registered,
    events.ObjectDeleted: objects.apply_object_deleted,
    events.ReplicaAdded: objects.apply_replica_added,
    events.ReplicaRemoved: objects.apply_replica_removed,
    events.CommitteeFormed: receipt.apply_committee_formed,
    events.ReceiptRequested: receipt.apply_receipt_requested,
    events.ReceiptsSigned: receipt.apply_receipts_signed,
    events.ObjectNamed: object_names.apply_object_named,
    events.ObjectUnnamed: object_names.apply_object_unnamed,
    events.CacheDefined: cache.apply_cache_defined,
    events.CacheDeleted: cache.apply_cache_deleted,
    events.QuotaSet: quota.apply_quota_set,
    events.QuotaRemoved: quota.apply_quota_removed,
    events.RangeJoined: ranges.apply_range_joined,
    events.RangeLeft: ranges.apply_range_left,
    events.MachineBanned: access.apply_machine_banned,
    events.MachineReadmitted: access.apply_machine_readmitted,
    events.RotationAdvanced: access.apply_rotation_advanced,
}


def decide(view: View, command: Command, context: DecisionContext) -> tuple[Event, ...]:
    """The events that carry out a command; none if there is nothing to change. Raises `Rejected`."""
    check_fields(command)
    decided = DECISIONS[type(command)](view, command, context)
    if decided:
        check_signatures(view, command)
    return decided


def apply(draft: Draft, event: Event) -> None:
    """Apply an event to a draft. The event is counted first, because rules use its sequence number."""
    draft.sequence += 1  # type: ignore[assignment]  # a `Generation`; a conversion would be a call per event and slow down replay.
    APPLICATIONS[type(event)](draft, event)
