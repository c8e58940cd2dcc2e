"""Sends a node's requests to the coordinator, also after `weft up --join` has named another address of it."""

from collections.abc import Callable

from weft.api.client.interfaces import AsyncHttp, Request, Response
from weft.model.errors import TimedOut, Unreachable


class FollowingHttp:
    """Looks for the coordinator's URL again whenever it does not answer. The caller repeats the request."""

    def __init__(self, url: str, find_url: Callable[[], str], connect: Callable[[str], AsyncHttp]) -> None:
        """`find_url` returns the URL that this machine remembers now, and `connect` opens a client for a URL."""
        self.url = url
        self._find_url = find_url
        self._connect = connect
        self._http = connect(url)

    async def send(self, request: Request, timeout_s: float) -> Response:
        try:
            return await self._http.send(request, timeout_s)
        except Unreachable, TimedOut:
            if (url := self._find_url()) != self.url:
                before, self._http, self.url = self._http, self._connect(url), url
                await before.close()
            raise

    async def close(self) -> None:
        await self._http.close()
