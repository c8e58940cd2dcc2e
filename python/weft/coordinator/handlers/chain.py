"""The HTTP handlers of a chain's routes."""

from weft.api.chain import ChainStatus, MemberInfo, MemberState
from weft.api.server import Call
from weft.coordinator.chain.member import Member
from weft.model.errors import ChainNotFound
from weft.runtime.telemetry import Labels, Metrics


class ChainHandlers:
    """`member` is None without a chain."""

    def __init__(self, member: Member | None, metrics: Metrics) -> None:
        self._member = member
        metrics.gauges(
            "weft_member_faulty", "A member of the chain that does not work.", ("member", "reason"), self._faulty
        )

    async def show_chain(self, _: Call) -> ChainStatus:
        """GET /chain."""
        return await self._existing().describe()

    async def poll_member(self, call: Call) -> MemberState:
        """POST /chain/polls."""
        return await self._existing().watch.answer(call.body)

    async def complain_of_writer(self, call: Call) -> MemberState:
        """POST /chain/complaints."""
        return self._existing().order_complaint(call.body)

    def last_seen(self) -> list[MemberInfo]:
        """The members as the writer has last seen them. Empty on a follower, and without a chain."""
        status = None if self._member is None else self._member.status
        return [] if status is None else status.members

    def _faulty(self) -> dict[Labels, float]:
        return {(one.address, one.trouble or one.role): 1 for one in self.last_seen() if not one.works}

    def _existing(self) -> Member:
        if self._member is None:
            raise ChainNotFound("this coordinator is not a member of a chain; `weft chain found` creates one")
        return self._member
