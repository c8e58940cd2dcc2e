"""Quotas: how much lent memory each user may hold."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.route import WRITE_ERRORS, Route
from weft.model import errors
from weft.model.constants import COUNT_MAX


class QuotaBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A quota. `user` is a login name without a host, or `*` for the default of all users who have no own quota."""

    user: str
    size_bytes: Annotated[int, Meta(ge=0, le=COUNT_MAX)]


class UserQuota(msgspec.Struct, frozen=True, kw_only=True):
    """A user's limit and use, with replicas. `user` is null for the requests that report none.

    `quota_bytes` is null without a limit. `pending_bytes` will be added for second replicas once the pool has a second
    machine, even beyond the quota.
    """

    user: str | None
    quota_bytes: int | None
    has_own_quota: bool
    held_bytes: int
    pending_bytes: int


class QuotaList(msgspec.Struct, frozen=True, kw_only=True):
    """The default quota, and the users that have an own quota or hold memory, by name."""

    default_bytes: int | None
    users: list[UserQuota]

    def left_bytes(self, user: str) -> int | None:
        """What is left of a user's quota: negative beyond it, and None without a limit."""
        row = next((row for row in self.users if row.user == user), None)
        if row is None:
            return self.default_bytes
        return None if row.quota_bytes is None else row.quota_bytes - row.held_bytes


QUOTAS: Final[tuple[Route, ...]] = (
    Route(
        operation="set_quota",
        method="POST",
        path="/quotas",
        summary="Set a user's quota, or the default. One below the use deletes nothing.",
        body=QuotaBody,
        reply=QuotaList,
        errors=(errors.ClusterNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="list_quotas",
        method="GET",
        path="/quotas",
        summary="The limit and the use of each user.",
        reply=QuotaList,
        errors=(errors.ClusterNotFound,),
    ),
    Route(
        operation="remove_quota",
        method="DELETE",
        path="/quotas/{user}",
        summary="Remove a user's own quota, or with `*` the default.",
        reply=QuotaList,
        errors=(errors.ClusterNotFound, errors.QuotaNotFound, *WRITE_ERRORS),
    ),
)
