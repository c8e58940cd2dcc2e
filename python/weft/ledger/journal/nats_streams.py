"""Defines the three NATS streams of a journal, and checks existing streams.

A stream that another program created may acknowledge messages and still delete them later: after some time, beyond a
count, or by its retention policy. So every relevant setting of an existing stream is checked before anything is
appended. An existing stream that keeps everything is accepted.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from nats.js.api import (
    AccountInfo,
    AccountLimits,
    DiscardPolicy,
    PersistMode,
    RePublish,
    RetentionPolicy,
    StorageType,
    StreamConfig,
    StreamInfo,
)
from nats.js.errors import APIError

_LIMITS: Final = ("max_age", "max_msgs", "max_bytes", "max_msg_size")
_REFUSING_LIMITS: Final = frozenset({"max_msgs", "max_bytes"})
"""Limits at which a stream that discards new messages refuses an append and loses nothing."""
_PULSES: Final = "Weft's writer lives"
"""The description of the one stream whose content may be lost. Earlier versions always kept it in memory."""
_BOUND_REQUIRED: Final = 10113
"""The server's code for an account in which every stream must have `max_bytes`."""
_NO_PEERS: Final = 10005
"""The server's code for a cluster with too few servers for the replicas, as while they start."""
_LAST_ONLY_BYTES: Final = 1 << 20
"""Size for many notes or pulses in a stream that keeps one."""
_SMALL_BATCH_BYTES: Final = 1 << 10
_LOG_BYTES_MAX, _LOG_BYTES_MIN = 1 << 40, 1 << 24
"""Sizes to try for a log if the account has no limit; halving finds what the server's disk allows."""


class StreamNames(NamedTuple):
    """The names of a journal's streams, and their subjects."""

    log: str
    log_subject: str
    pulses: str
    pulse_subject: str
    notes: str
    note_subject: str

    @classmethod
    def of(cls, name: str) -> "StreamNames":
        """The names for a journal."""
        stream, subject = name.upper(), name.lower()
        return cls(stream, f"{subject}.log", f"{stream}_PULSE", f"{subject}.pulse", f"{stream}_NOTE", f"{subject}.note")


def wanted_streams(names: StreamNames, replicas: int) -> tuple[StreamConfig, StreamConfig, StreamConfig]:
    """The settings of the log, the pulses and the notes, for streams that are missing."""
    log = StreamConfig(
        name=names.log,
        description="Weft's log: one batch a message",
        subjects=[names.log_subject],
        retention=RetentionPolicy.LIMITS,
        discard=DiscardPolicy.NEW,
        storage=StorageType.FILE,
        num_replicas=replicas,
        allow_direct=True,
        deny_delete=True,
        republish=RePublish(src=names.log_subject, dest=f"{names.log_subject}.kept", headers_only=True),
    )
    pulses = StreamConfig(
        name=names.pulses,
        description=_PULSES,
        subjects=[names.pulse_subject],
        # Replicas in memory forget their Raft log. After several restarts, they may never elect a leader again.
        storage=StorageType.FILE if replicas > 1 else StorageType.MEMORY,
        max_msgs_per_subject=1,
        num_replicas=replicas,
    )
    notes = StreamConfig(
        name=names.notes,
        description="How far Weft's log is in its primary layer",
        subjects=[names.note_subject],
        storage=StorageType.FILE,
        max_msgs_per_subject=1,
        num_replicas=replicas,
    )
    return log, pulses, notes


def needs_bound(error: APIError) -> bool:
    """Whether a server refused a stream only because it had no `max_bytes`."""
    return error.err_code == _BOUND_REQUIRED


def may_pass(error: APIError) -> bool:
    """Whether a stream was refused because the cluster is still forming, or another coordinator is creating it."""
    return error.err_code == _NO_PEERS or "in use" in (error.description or "")


def bounded(wanted: StreamConfig, size_bytes: int) -> StreamConfig:
    """The same stream with a size limit. A full log refuses new batches and deletes none."""
    return replace(wanted, max_bytes=size_bytes)


def largest_first(wanted: StreamConfig, limits: AccountLimits) -> Iterator[int]:
    """Sizes to try for a stream: half of what the account allows, to leave space for others, then smaller ones."""
    if wanted.max_msgs_per_subject == 1:
        yield _LAST_ONLY_BYTES
        return
    allowed = [size for size in (limits.storage_max_stream_bytes, limits.max_storage // 2) if size > 0]
    size_bytes = min(allowed, default=_LOG_BYTES_MAX)
    yield size_bytes
    while (size_bytes := size_bytes // 2) >= _LOG_BYTES_MIN:
        yield size_bytes


def why_leaderless(stream: StreamInfo) -> str | None:
    """Why this state may be outdated: without a leader, any replica answers with its own. None if there is a leader."""
    if stream.cluster is not None and not stream.cluster.leader:
        return f"the stream {stream.config.name} has no leader; start a majority of its servers"
    return None


def why_full(stream: StreamInfo, account: AccountInfo) -> str | None:
    """Why the log's stream would refuse a small batch; None if it would take it."""
    config, state = stream.config, stream.state
    if config.sealed:
        return f"the stream {config.name} is sealed; run weft ledger rebuild into another one"
    if (reason := why_leaderless(stream)) is not None:
        return reason
    if 0 < (config.max_msgs or 0) <= state.messages:
        return f"the stream is full; raise its limit with: nats stream edit {config.name} --max-msgs"
    if 0 < (config.max_bytes or 0) < state.bytes + _SMALL_BATCH_BYTES:
        return f"the stream is full; raise its limit with: nats stream edit {config.name} --max-bytes"
    if 0 < account.limits.max_storage < account.storage + _SMALL_BATCH_BYTES:
        return "the account's storage is full; raise its max_file limit"
    return None


def why_unfit(found: StreamConfig, wanted: StreamConfig) -> str | None:
    """Why an existing stream cannot be used, as the end of a sentence; None if it can."""
    if found.subjects != wanted.subjects or found.mirror is not None or found.sources:
        return f"accepts subjects other than {(wanted.subjects or [''])[0]}"
    if found.sealed or found.no_ack:
        return "accepts no more messages" if found.sealed else "does not acknowledge messages"
    if wanted.description == _PULSES:
        return None
    is_last_only = wanted.max_msgs_per_subject == 1
    harmless = _REFUSING_LIMITS if found.discard == DiscardPolicy.NEW or is_last_only else frozenset()
    limits = [name for name in _LIMITS if (getattr(found, name) or 0) > 0 and name not in harmless]
    # All batches have the same subject, so this limit would delete them. Notes too have one subject, but only the last
    # is needed.
    if (found.max_msgs_per_subject or 0) > 0 and wanted.max_msgs_per_subject < 1:
        limits.append("max_msgs_per_subject")
    if limits:
        return f"has the limit {limits[0]}, which would lose the log"
    if found.storage != StorageType.FILE or found.persist_mode == PersistMode.ASYNC:
        return "uses memory storage, which would lose the log"
    if found.retention not in (None, RetentionPolicy.LIMITS):
        return f"has the retention policy {found.retention}, which would lose the log"
    if (found.num_replicas or 1) < (wanted.num_replicas or 1):
        count = wanted.num_replicas
        return (
            f"keeps {found.num_replicas or 1} of {count} replicas; run: nats stream edit {wanted.name} --replicas "
            f"{count}"
        )
    if wanted.allow_direct and not found.allow_direct:
        return "was created without allow_direct and cannot be read"
    return None
