"""The HTTP handlers of a chain's routes."""

from dataclasses import dataclass

from weft.api.chain import ChainStatus, MemberState
from weft.api.server import Call
from weft.coordinator.chain.member import Member
from weft.model.errors import ChainNotFound


@dataclass
class ChainHandlers:
    """`_member` is None without a chain."""

    _member: Member | None

    async def show_chain(self, _: Call) -> ChainStatus:
        """GET /chain."""
        return await self._existing().describe()

    async def poll_member(self, call: Call) -> MemberState:
        """POST /chain/polls."""
        return await self._existing().watch.answer(call.body)

    async def complain_of_writer(self, call: Call) -> MemberState:
        """POST /chain/complaints."""
        return self._existing().order_complaint(call.body)

    def _existing(self) -> Member:
        if self._member is None:
            raise ChainNotFound("this coordinator is not a member of a chain; `weft chain found` creates one")
        return self._member
