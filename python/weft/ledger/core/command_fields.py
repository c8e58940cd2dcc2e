"""The values that a command may have. `decide` checks them, because it cannot rely on whoever made the command.

Each command type gets a twin whose fields have bounds, and msgspec decodes the command as that twin. A field has the
bounds of its type unless `_OF_FIELD` names others, so a new field is bounded from the start. No bound is narrower than
what a released route accepts.
"""

import typing
from collections.abc import Callable
from functools import cache, reduce
from operator import or_
from types import GenericAlias, UnionType
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from weft.model import commands
from weft.model.access import KeyText
from weft.model.array_attributes import ATTRIBUTES_BYTES_MAX
from weft.model.constants import COUNT_MAX, MIB
from weft.model.digest_encoding import DIGEST_BYTES, Digest
from weft.model.endpoint import LID_MAX, QUEUE_PAIR_MAX, SEQUENCE_MAX, RdmaHalf, TcpHalf
from weft.model.errors import InvalidField
from weft.model.ids import CLUSTER_ID_BYTES, ClusterId, Incarnation, NodeId, RegionName, parse_region_name
from weft.model.node import Machine, StorageHost
from weft.model.object import GONE_REASONS, REPLICA_COUNT_MAX, ObjectHash, parse_object_hash
from weft.model.object_name import FileAttributes, parse_object_name
from weft.model.quota import QUOTA_USER_PATTERN
from weft.model.range import RangeKey
from weft.model.receipt import COMMITTEE_MEMBERS_MAX, Committee, Member, SignedRun
from weft.model.region import REGION_REPLICAS_MAX
from weft.model.stripes import REGION_LENDERS_MAX

GENERATION_SEEN_MAX: Final = 2**53 - 2**48
"""A higher generation in a node's report is ignored: it would leave no space in the 53 bits of a JSON number."""


def _number(low: int, high: int = COUNT_MAX) -> Any:
    return Annotated[int, Meta(ge=low, le=high)]


def _bytes(length: int) -> Any:
    return Annotated[bytes, Meta(min_length=length, max_length=length)]


def _text(pattern: str) -> Any:
    return Annotated[str, Meta(pattern=rf"\A{pattern}\Z")]


_PORT: Final = _number(1, 65_535)
_SIGNERS: Final = GenericAlias(tuple, (_number(1, COMMITTEE_MEMBERS_MAX), ...))
_ATTRIBUTE_TEXT: Final = Annotated[str, Meta(max_length=ATTRIBUTES_BYTES_MAX)]
_OF_TYPE: Final[dict[Any, Any]] = {
    int: _number(0),
    float: Annotated[float, Meta(ge=0, le=1e9)],
    str: Annotated[str, Meta(max_length=4_096)],
    NodeId: _text("[A-Za-z0-9_.-]{1,256}"),
    ObjectHash: _text("[A-Za-z0-9_.:-]{1,128}"),
    RegionName: _text("(?=.{1,128}$)[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*"),
    Incarnation: Annotated[int, Meta(ge=1)],
    ClusterId: _bytes(CLUSTER_ID_BYTES),
    Digest: _bytes(DIGEST_BYTES),
}
_OF_FIELD: Final[dict[type, dict[str, Any]]] = {
    commands.OpenTerm: {"above": _number(0, GENERATION_SEEN_MAX), "key": KeyText | None},
    commands.PlanRegion: {
        "size_bytes": _number(1),
        "lenders_max": _number(1, REGION_LENDERS_MAX) | None,
        "replicas": _number(1, REGION_REPLICAS_MAX) | None,
    },
    commands.AddReplicas: {"replicas": _number(1, REGION_REPLICAS_MAX)},
    commands.ChangeAttributes: {
        "values": GenericAlias(tuple, (GenericAlias(tuple, (_ATTRIBUTE_TEXT, _ATTRIBUTE_TEXT)), ...)),
        "removed": GenericAlias(tuple, (_ATTRIBUTE_TEXT, ...)),
    },
    commands.RegisterObject: {"replicas_wanted": _number(1, REPLICA_COUNT_MAX)},
    commands.RequestReceipt: {"workload_id": _bytes(32), "blob_hash": _bytes(32)},
    commands.DefineCache: {"size_bytes": _number(MIB) | None},
    commands.SetCacheLenders: {"weights": GenericAlias(dict, (_OF_TYPE[NodeId], _number(1)))},
    commands.SetQuota: {"user": _text(QUOTA_USER_PATTERN)},
    commands.RemoveQuota: {"user": _text(QUOTA_USER_PATTERN)},
    commands.JoinRange: {"port": _PORT},
    commands.PresentKey: {"key": KeyText},
    commands.AdvanceRotation: {"key": KeyText},
    Machine: {"memory_mb": _number(0, COUNT_MAX >> 20)},
    StorageHost: {"capacity_gb": _number(1)},
    TcpHalf: {"address": Annotated[str, Meta(min_length=1, max_length=256)], "port": _PORT},
    RdmaHalf: {
        "queue_pair": _number(0, QUEUE_PAIR_MAX),
        "lid": _number(0, LID_MAX),
        "gid": _bytes(16),
        "packet_sequence": _number(0, SEQUENCE_MAX),
    },
    RangeKey: {
        "name": _text("[A-Za-z0-9_.-]{1,64}"),
        "size_bytes": _number(1),
        "total_nodes": _number(1),
    },
    Member: {"public_key": _bytes(32)},
    Committee: {"group_key": _bytes(32), "predecessor_signers": _SIGNERS},
    SignedRun: {"root": _bytes(32), "signers": _SIGNERS},
    # These are only looked up, and an unknown one is "not found".
    commands.ClearCache: {"name": str},
    commands.DeleteCache: {"name": str},
    commands.LeaveRange: {"range_id": str, "serial": int},
    # Weft stores these for a mounted folder, and does not interpret them.
    FileAttributes: {field.name: field.type for field in msgspec.structs.fields(FileAttributes)},
}


def _check_object(command: commands.RegisterObject) -> None:
    if parse_object_hash(command.object_hash) != command.object_hash:
        raise InvalidField("a content hash must be in lower case", field="object_hash")


def _check_reports(command: commands.ReportReplicas) -> None:
    if any(reason not in GONE_REASONS for _, reason in command.gone):
        raise InvalidField(f"a copy is gone for one of these reasons: {', '.join(GONE_REASONS)}", field="gone")


_FURTHER: Final[dict[type, Callable[[Any], object]]] = {
    commands.RegisterObject: _check_object,
    commands.ReportReplicas: _check_reports,
    commands.NameObject: lambda command: parse_object_name(command.name),
    commands.DefineCache: lambda command: parse_region_name(command.name, noun="cache"),
}
_encoder: Final = msgspec.msgpack.Encoder()


def check_fields(command: commands.Command) -> None:
    """Raise `InvalidField` if a value is out of its bounds."""
    kind = type(command)
    try:
        _decoder(kind).decode(_encoder.encode(command))
    except (msgspec.MsgspecError, OverflowError, UnicodeError) as error:
        raise InvalidField(f"{kind.__name__} is invalid: {error}", field="command") from None
    if (check := _FURTHER.get(kind)) is not None:
        check(command)


@cache
def _decoder(kind: type) -> "msgspec.msgpack.Decoder[Any]":
    return msgspec.msgpack.Decoder(_bounded(kind))


@cache
def _bounded(hint: Any) -> Any:
    """The same type, with bounds on all its parts."""
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if hint in _OF_TYPE:
        return _OF_TYPE[hint]
    if isinstance(hint, typing.NewType):
        return _bounded(hint.__supertype__)
    if origin in (typing.Union, UnionType):
        return reduce(or_, map(_bounded, parts))
    if origin in (tuple, frozenset, dict):
        return origin[tuple(map(_bounded, parts))]
    if origin is None and isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return _twin(hint)
    return hint


def _twin(kind: type[msgspec.Struct]) -> type:
    named, config = _OF_FIELD.get(kind, {}), kind.__struct_config__
    fields: list[Any] = [
        (field.name, named.get(field.name) or _bounded(field.type), *(() if field.required else (None,)))
        for field in msgspec.structs.fields(kind)
    ]
    return msgspec.defstruct(kind.__name__, fields, kw_only=True, tag=config.tag, tag_field=config.tag_field)
