"""The HTTP handlers for attachments: open, renew, report faults, close.

Opening takes three steps. First the event is committed, with a generation that fences off earlier holders. Then every
live lender confirms that it knows this generation. Only then is the grant handed out. What if a lender does not confirm
in time? The attachment is closed again, and the answer names the lender. What if this process dies in between? The
attachment is open without a holder: it lapses with its lease, or the holder repeats its request under the same id and
gets it.
"""

import contextlib
from dataclasses import dataclass

from weft.api.regions import (
    ATTACH_MS_MAX,
    AttachmentDetached,
    AttachmentOpenedBody,
    FaultCounts,
    FaultsTaken,
    GrantRenewed,
    RegionInfo,
)
from weft.api.server import Call
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.handlers.regions import lender_endpoints, show_region, unconfirmed_lenders
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.lapsed_attachments import LapsedAttachments
from weft.coordinator.liveness.leases import Leases
from weft.coordinator.liveness.refusals import Refusals
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.attachment import existing_attachment
from weft.ledger.core.region import existing_region
from weft.model.attachment import Attachment, Closing, Mode, rights_of
from weft.model.commands import CloseAttachment, DropReplica, OpenAttachment
from weft.model.errors import LenderSilent, Rejected
from weft.model.events import AttachmentOpened
from weft.model.grant import Grant
from weft.model.ids import AttachmentId, NodeId, RegionName, parse_attachment_id, parse_region_name
from weft.model.region import Region


@dataclass
class AttachmentHandlers:
    """Handles requests for attachments. `keys` sign the grants."""

    _writer: Writer
    _beats: Heartbeats
    _leases: Leases
    _lapsed: LapsedAttachments
    _faults: Faults
    _changes: Changes
    _keys: ClusterKeys
    _attach_ms_max: int = ATTACH_MS_MAX

    def __post_init__(self) -> None:
        self._refusals = Refusals(self._writer, self._beats, self._changes)

    async def open_attachment(self, call: Call) -> AttachmentOpenedBody:
        """POST /regions/{name}/attachments."""
        name, body = parse_region_name(call.path["name"]), call.body
        command = OpenAttachment(region=name, mode=Mode(body.mode), holder=body.holder, takeover=body.takeover)
        await self._lapsed.release(name)
        answer = await self._writer.submit(command, call.cause)
        opened = answer.events[-1]
        assert isinstance(opened, AttachmentOpened), "opening an attachment ends with its event"
        while opened.mode is not Mode.SHARED:
            await self._await_lenders(name, opened.attachment_id)
            await self._drop_unequal(name)
            # A silent lender may have been heard again while replicas were given up.
            if not self._missing(name, opened.attachment_id):
                break
        state = self._writer.state
        region, attachment = existing_attachment(state, name, opened.attachment_id)
        grant, expires_at_ms = self._grant(region, attachment)
        # Its program begins with this layout, so there is no older one to wait for. But a writer skips copies that have
        # no memory yet, and they must not fetch its unflushed writes before it has told them.
        if attachment.mode is not Mode.EXCLUSIVE or not region.copies:
            self._faults.note_layout(attachment.attachment_id, region.layout.generation)
        return AttachmentOpenedBody(
            attachment_id=attachment.attachment_id,
            mode=attachment.mode.value,
            holder=attachment.holder,
            generation=attachment.generation,
            grant=grant,
            expires_at_ms=expires_at_ms,
            region=show_region(state, region, self._faults, self._beats),
            endpoints=lender_endpoints(state, region),
        )

    async def renew_attachment(self, call: Call) -> GrantRenewed:
        """POST /regions/{name}/attachments/{attachment_id}/renew."""
        region, attachment = existing_attachment(self._writer.state, *_names(call))
        grant, expires_at_ms = self._grant(region, attachment)
        return GrantRenewed(grant=grant, expires_at_ms=expires_at_ms)

    async def tell_faults(self, call: Call) -> FaultsTaken:
        """POST /regions/{name}/attachments/{attachment_id}/faults."""
        region, attachment = existing_attachment(self._writer.state, *_names(call))
        self._faults.see(attachment.attachment_id, call.body)
        return FaultsTaken(layout_generation=region.layout.generation)

    async def tell_refusals(self, call: Call) -> RegionInfo:
        """POST /regions/{name}/attachments/{attachment_id}/refusals."""
        region, attachment = existing_attachment(self._writer.state, *_names(call))
        if attachment.mode is Mode.EXCLUSIVE:
            await self._refusals.give_up(region, attachment.holder, frozenset(map(NodeId, call.body.node_ids)))
        state = self._writer.state
        return show_region(state, existing_attachment(state, *_names(call))[0], self._faults, self._beats)

    async def close_attachment(self, call: Call) -> AttachmentDetached:
        """DELETE /regions/{name}/attachments/{attachment_id}."""
        name, attachment_id = _names(call)
        if (job := self._faults.job_of(attachment_id)) is not None:
            region, attachment = existing_attachment(self._writer.state, name, attachment_id)
            self._faults.ended_jobs.note(job, attachment.holder, region, self._beats.silent())
        if call.query != FaultCounts():
            self._faults.see(attachment_id, call.query)
        command = CloseAttachment(region=name, attachment_id=attachment_id, reason=Closing.DETACHED)
        await self._writer.submit(command, call.cause)
        return AttachmentDetached(attachment_id=attachment_id)

    def _grant(self, region: Region, attachment: Attachment) -> tuple[bytes, int]:
        """Renew the lease; returns a grant that is valid as long as the lease, and the time at which both end."""
        ledger = self._writer.state.ledger
        assert ledger is not None, "an attachment is opened in a ledger"
        expires_at_ms = self._leases.renew(attachment.attachment_id)
        grant = Grant(
            cluster_id=ledger.cluster_id,
            region_id=region.region_id,
            generation=attachment.generation,
            mode=attachment.mode,
            rights=rights_of(attachment.mode),
            holder=attachment.holder,
            expires_at_ms=expires_at_ms,
        )
        return self._keys.mint(grant), expires_at_ms

    async def _await_lenders(self, name: RegionName, attachment_id: AttachmentId) -> None:
        """Wait until every live lender knows the generation. On a timeout, close the attachment and raise."""
        region = existing_region(self._writer.state, name)
        lenders = frozenset(replica.node_id for replica in region.layout.lenders())
        if await self._changes.until(lambda: not self._missing(name, attachment_id), self._attach_ms_max, lenders):
            return
        missing = self._missing(name, attachment_id)
        command = CloseAttachment(region=name, attachment_id=attachment_id, reason=Closing.UNCONFIRMED)
        # A takeover or the region's deletion may have closed it already. The silent lenders are still reported.
        with contextlib.suppress(Rejected):
            await self._writer.submit(command, internal_cause("unconfirmed"))
        raise LenderSilent(
            f"{', '.join(missing)} did not confirm the attachment within {self._attach_ms_max} ms; try again, or "
            "remove the node if it is permanently down",
            nodes=list(missing),
        )

    async def _drop_unequal(self, name: RegionName) -> None:
        """Give up replicas that may differ from the others, because a writer ended in the middle of a flush.

        The lenders have refused older writers by now, so their reports are final. What if a lender is silent? Then
        nothing is known of its replica, which may hold older content.
        """
        region = existing_region(self._writer.state, name)
        silent = self._beats.silent()
        for extent in region.layout.extents():
            if len(extent.replicas) == 1 or extent.index in region.lost_extents:
                continue
            marks = {
                replica.node_id: self._beats.torn_mark(replica, (region.region_id, extent.index))
                for replica in extent.replicas
                if replica.node_id not in silent
            }
            # An interrupted flush stays visible to the program: it may have reached some extents and not others.
            kept = max(marks.values(), default=0)
            for replica in extent.replicas if marks else ():
                if marks.get(replica.node_id) != kept:
                    reason = "its content may differ from that of the other replicas"
                    command = DropReplica(
                        region_id=region.region_id, index=extent.index, node_id=replica.node_id, reason=reason
                    )
                    await self._writer.submit(command, internal_cause("attach"))

    def _missing(self, name: RegionName, attachment_id: AttachmentId) -> list[NodeId]:
        """The live lenders that have not confirmed this attachment; empty once it is closed again.

        Opening the attachment changed each lender's target, which may have changed again since for other reasons. A
        lender must confirm its current target, which its heartbeat's answer carries.
        """
        state = self._writer.state
        attachment = state.attachments.get(attachment_id)
        region = state.regions.get(attachment.region_id) if attachment is not None else None
        if attachment is None or region is None or name not in (region.name, region.alias):
            return []
        return unconfirmed_lenders(state, region, self._beats, settled=attachment.mode is Mode.EXCLUSIVE)


def _names(call: Call) -> tuple[RegionName, AttachmentId]:
    return parse_region_name(call.path["name"]), parse_attachment_id(call.path["attachment_id"])
