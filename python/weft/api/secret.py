"""The rotation of the cluster's secret. The coordinator relays it between `weft secret rotate` and the machines."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.fields import NodeIdText
from weft.api.route import NODE_ERRORS, WRITE_ERRORS, Route
from weft.model import errors
from weft.model.access import Hex, KeyText, Rotation
from weft.model.constants import MIB
from weft.model.keyring import Phase


class KeyringReport(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a node's keyring, or of the keyring of the coordinator at `address`, signed with its machine's key.

    `proof` shows a holder of the same secret that this process has it, and has entered `phase`.
    """

    node_id: NodeIdText | None = None
    address: Annotated[str, Meta(max_length=512)] = ""
    key: KeyText
    actor: Annotated[str, Meta(max_length=256)] = ""
    from_environment: bool = False
    phase: Phase
    proof: Hex
    signature: Hex = ""


class KeyringTarget(msgspec.Struct, frozen=True, kw_only=True):
    """The phase to enter with the secret of this id. A recipient also gets that secret, encrypted for its key."""

    secret_id: str = ""
    phase: Phase = Phase.ACCEPT
    sealed_secret: Hex = ""


class RotationOrder(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A step of a rotation, signed with a writer's key. `sealed_secrets` are listed by their recipients' keys."""

    rotation: Rotation
    sealed_secrets: dict[KeyText, Hex] = {}
    key: KeyText
    signature: Hex = ""


class Holder(msgspec.Struct, frozen=True, kw_only=True):
    """A process that has, or had, the secret. A `program` is a member that is not a `weft node`.

    `key` is null if it has presented none, and `since_ms` if the log does not record when it first did.
    `shares_host` says that a removed node ran on the same host as the members with its key.
    """

    kind: Literal["coordinator", "node", "program"]
    name: str
    status: Literal["online", "offline", "removed"]
    address: str = ""
    held_bytes: int = 0
    key: KeyText | None = None
    since_ms: int | None = None
    report: KeyringReport | None = None
    shares_host: bool = False


class SecretStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The last rotation, the keys that may order one, and the holders of the secret.

    `borrowers` have used a region in the last hour, as `USER@HOST`; null stands for clients that report no name.
    `committee` has the writer's WEFT_PEERS.
    """

    rotation: Rotation | None
    writer: str
    writer_keys: list[str]
    holders: list[Holder]
    borrowers: list[str | None] = []
    committee: list[str] = []


SECRET: Final[tuple[Route, ...]] = (
    Route(
        operation="show_secret_status",
        method="GET",
        path="/secret",
        summary="The machines that hold the cluster's secret, and its last rotation. It contains no secret.",
        reply=SecretStatus,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="report_keyring",
        method="POST",
        path="/secret/reports",
        summary="A node or a follower presents its machine's key, and learns its next step in a rotation.",
        body=KeyringReport,
        reply=KeyringTarget,
        errors=(errors.BadSignature, *NODE_ERRORS, *WRITE_ERRORS),
    ),
    Route(
        operation="advance_rotation",
        method="POST",
        path="/secret/rotation",
        summary="Begin or continue a rotation of the secret, as `weft secret rotate` does.",
        body=RotationOrder,
        body_bytes_max=16 * MIB,  # About 700 bytes for each machine.
        reply=SecretStatus,
        errors=(errors.BadSignature, errors.RotationRefused, *WRITE_ERRORS),
    ),
)
