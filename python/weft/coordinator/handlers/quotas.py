"""The HTTP handlers for quotas."""

from dataclasses import dataclass

from weft.api.quotas import QuotaList, UserQuota
from weft.api.server import Call
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.quota import quota_of
from weft.ledger.core.replica_count import default_replicas
from weft.ledger.core.state import State
from weft.model.commands import RemoveQuota, SetQuota
from weft.model.quota import EVERY_USER, MemoryUse, parse_quota_user
from weft.model.region import DEFAULT_REPLICAS


@dataclass
class QuotaHandlers:
    """Handles requests for quotas."""

    _writer: Writer

    async def set_quota(self, call: Call) -> QuotaList:
        """POST /quotas."""
        command = SetQuota(user=parse_quota_user(call.body.user), size_bytes=call.body.size_bytes)
        await self._writer.submit(command, call.cause)
        return describe_quotas(self._writer.state)

    async def list_quotas(self, _: Call) -> QuotaList:
        """GET /quotas."""
        existing_cluster(self._writer.state)
        return describe_quotas(self._writer.state)

    async def remove_quota(self, call: Call) -> QuotaList:
        """DELETE /quotas/{user}."""
        await self._writer.submit(RemoveQuota(user=parse_quota_user(call.path["user"])), call.cause)
        return describe_quotas(self._writer.state)


def describe_quotas(state: State) -> QuotaList:
    """The default quota, and each user that has an own one or holds memory."""
    replicas = default_replicas(state)

    def describe(user: str) -> UserQuota:
        use = state.memory_uses.get(user) or MemoryUse()
        return UserQuota(
            user=user or None,
            quota_bytes=quota_of(state, user),
            has_own_quota=user in state.quotas,
            held_bytes=use.total_bytes(replicas),
            pending_bytes=(DEFAULT_REPLICAS - replicas) * use.default_bytes,
        )

    users = sorted({*state.quotas.keys(), *state.memory_uses.keys()} - {EVERY_USER})
    return QuotaList(default_bytes=state.quotas.get(EVERY_USER), users=[describe(user) for user in users])
