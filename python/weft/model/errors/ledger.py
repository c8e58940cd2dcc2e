"""Errors of journals and DA layers."""

from weft.model.errors.tree import Conflict, Failed, Invalid, NotFound


class JournalFailed(Failed, code="journal_failed"):
    """The journal could not be read or written. Facts: path."""


class JournalLocked(JournalFailed, code="journal_locked"):
    """Another process is writing this journal. Facts: path, pid."""


class PositionTaken(JournalFailed, code="position_taken", temporary=True):
    """Another batch was appended at this log position first. Facts: position."""


class JournalDamaged(JournalFailed, code="journal_damaged"):
    """The journal is corrupt: its data differs from what was written. Facts: path, position."""


class LogForked(JournalDamaged, code="log_forked"):
    """The log has forked, and an operator must choose a branch. Facts: position."""


class LaterVersion(JournalFailed, code="later_version"):
    """The log is intact, but only a newer version of Weft can read it. Facts: position."""


class JournalTrimmed(JournalFailed, code="journal_trimmed"):
    """The journal was trimmed past this position; a snapshot covers it. Facts: path, position, oldest."""


class BatchTooLarge(JournalFailed, code="batch_too_large"):
    """One request produced more log events than fit in a batch. Facts: path, size_bytes, limit_bytes."""


class SnapshotFailed(Failed, code="snapshot_failed"):
    """A snapshot could not be written or read. Facts: path."""


class NoSnapshots(Conflict, code="NO_SNAPSHOTS"):
    """This coordinator keeps no snapshots, because its journal is in memory."""


class SnapshotDamaged(SnapshotFailed, code="snapshot_damaged"):
    """A snapshot is damaged, or was not signed by this cluster. Facts: position."""


class LayerFailed(Failed, code="DA_LAYER_FAILED", temporary=True):
    """A request to a DA layer failed and changed nothing. Facts: layer."""


class LayerUnknown(LayerFailed, code="DA_OUTCOME_UNKNOWN"):
    """A DA layer may or may not have stored the blob. Facts: layer, commitment."""


class LayerRefused(LayerFailed, code="DA_LAYER_REFUSED", temporary=False):
    """A DA layer permanently rejected a request (permissions, configuration, blob size). Facts: layer."""


class BlobTooLarge(LayerRefused, code="DA_BLOB_TOO_LARGE"):
    """The blob exceeds a DA layer's size limit. Facts: layer, size_bytes, and limit_bytes if known."""


class BlobMissing(LayerFailed, code="DA_BLOB_NOT_FOUND", temporary=False):
    """A DA layer has no such blob. Facts: layer, commitment."""


class BlobPruned(BlobMissing, code="DA_BLOB_PRUNED"):
    """A DA layer has pruned a blob because of its age; an archive may have it.

    Facts: layer, height, and for a scan `after`, the cursor after the pruned blobs.
    """


class BlobDamaged(LayerFailed, code="DA_BLOB_DAMAGED", temporary=False):
    """A blob read from a DA layer is corrupt. Facts: layer, commitment."""


class BlobForeign(LayerFailed, code="DA_BLOB_FOREIGN", temporary=False):
    """A blob in a public namespace was not published by this cluster. Facts: reason."""


class NoLayer(LayerFailed, code="DA_UNAVAILABLE"):
    """No DA layer can accept a write now: each is unhealthy or none is configured."""


class NotAvailableYet(LayerFailed, code="DA_NOT_AVAILABLE_YET"):
    """The write is committed, but no DA layer has it yet; replication continues. Facts: position."""


class PrimaryUnhealthy(LayerFailed, code="DA_PRIMARY_UNHEALTHY"):
    """Pending blobs cannot be copied to the primary layer while it is down. Facts: standing."""


class ReconciliationFailed(LayerFailed, code="reconciliation_failed"):
    """Reconciliation (copying pending blobs to the primary layer) failed before any blob was copied. Facts: report."""


class PendingFailed(LayerFailed, code="DA_PENDING_FAILED"):
    """The list of blobs still to be copied to the primary layer could not be read or written. Facts: path."""


class BadHex(Invalid, code="BAD_HEX"):
    """A field is not hexadecimal, or has the wrong length. Facts: field."""


class ChainNotFound(NotFound, code="CHAIN_NOT_FOUND"):
    """The coordinator is not a member of a chain."""
