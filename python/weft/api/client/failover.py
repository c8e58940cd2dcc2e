"""Chooses which of a cluster's coordinators gets the next request.

A client stays with the writer for as long as that responds. After any other outcome it turns to the next coordinator
that it knows: the configured ones, and those that responses have named. The caller repeats the request.

A client reads its own writes: it rejects a follower's read from before the highest log position that it has seen. A
writer's response is always accepted, because the log is shorter after a restore.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from urllib.parse import urlsplit

from msgspec import structs

from weft import config
from weft.api.client.interfaces import Request, Response
from weft.api.coordinators import CLUSTER_HEADER, COORDINATORS_HEADER, POSITION_HEADER, ROLE_HEADER, CoordinatorRole
from weft.model.constants import COORDINATORS_MAX
from weft.model.decoding import decode_count
from weft.model.errors import NotReached, Unreachable, WeftError
from weft.model.url_redaction import redact

__all__ = ["COORDINATORS_HEADER", "ROLE_HEADER", "CoordinatorRole", "Failover"]


class Failover:
    """What one client knows of the coordinators. Threads may share it: a lost update costs one more attempt."""

    def __init__(self, configured: Sequence[str], *, is_on: bool = True) -> None:
        self._configured, self._is_on, self._env = tuple(configured), is_on, dict(os.environ)
        self._first = self._current = configured[0]
        self._learned = config.known_coordinators(self._env, self._first) if is_on else ()
        self._cluster_id = ""
        self._positions = {0}
        """The largest is the highest position seen. A set loses no update, and needs no lock that a fork could copy."""

    @property
    def has_others(self) -> bool:
        """Whether there is another coordinator to turn to."""
        return len(self._all()) > 1

    @contextmanager
    def route(self, request: Request) -> Iterator[Request]:
        """Around one attempt: the request with its coordinator. After an error, the next one goes elsewhere."""
        if request.at is None and not request.is_pinned and (current := self._current) != self._first:
            request = structs.replace(request, at=current)
        try:
            yield request
        except WeftError:
            self._leave(request.at or self._first)
            raise

    def learn(self, request: Request, status: int, headers: Mapping[str, str]) -> None:
        """Follow the response to a request from `route`. Raises Unreachable if it is not from this cluster."""
        if not self._is_on:
            return
        url, role = request.at or self._first, headers.get(ROLE_HEADER)
        if not self._is_member(url, status, headers.get(CLUSTER_HEADER, "")):
            raise Unreachable(f"{url} is no longer a coordinator of this cluster; check its WEFT_JOURNAL")
        named = self._named(headers, url)
        if role == CoordinatorRole.WRITER:
            self._current = url
            self._remember(named)
        elif role is not None or status >= 500:
            self._remember([*named, *self._learned])
            self._leave(url)
        else:
            # It is the only coordinator now.
            self._current = url
            if url == self._first:
                self._remember([])

    def accept(self, request: Request, response: Response) -> Response:
        """`learn`, and return the response. It then names only the other coordinators that this client may ask.

        Raises NotReached for a stale read.
        """
        self.learn(request, response.status, response.headers)
        position = decode_count(response.headers.get(POSITION_HEADER, "")) or 0
        highest = self._note_position(position)
        if response.headers.get(ROLE_HEADER) in (None, CoordinatorRole.WRITER):
            return response
        url = request.at or self._first
        may_retry = self._is_on and request.method == "GET" and not request.is_pinned and response.status < 500
        if may_retry and position < highest:
            raise NotReached(
                f"the coordinator at {redact(url)} is at log position {position}, but this client has seen {highest}; "
                "try again, or check its connection to the journal",
                position=position,
                at_least=highest,
            )
        others = " ".join(one for one in self._named(response.headers, url) if one != url)
        return structs.replace(response, headers={**response.headers, COORDINATORS_HEADER: others})

    def _note_position(self, position: int) -> int:
        """Return the highest position seen, including this one."""
        positions = self._positions
        positions.add(position)
        *lower, highest = sorted(positions)
        positions.difference_update(lower)
        return highest

    def _named(self, headers: Mapping[str, str], source: str) -> list[str]:
        return [one for one in headers.get(COORDINATORS_HEADER, "").split() if self._is_usable(one, source)]

    def _is_member(self, url: str, status: int, cluster_id: str) -> bool:
        """A learned address may belong to another cluster by now. A node that joined that one would drop its memory."""
        if not cluster_id:
            return url in self._configured or status >= 500
        if url in self._configured or not self._cluster_id:
            if self._cluster_id not in ("", cluster_id):
                self._positions = {0}
            self._cluster_id = cluster_id
        return cluster_id == self._cluster_id

    def _all(self) -> list[str]:
        return list(dict.fromkeys([*self._configured, *self._learned]))

    def _leave(self, url: str) -> None:
        if url == self._current:
            known = self._all()
            self._current = known[(known.index(url) + 1) % len(known)] if url in known else self._first

    def _remember(self, urls: Sequence[str]) -> None:
        if (learned := tuple(sorted(list(dict.fromkeys(urls))[:COORDINATORS_MAX]))) != self._learned:
            self._learned = learned
            config.store_coordinators(self._env, self._first, learned)

    def _is_usable(self, url: str, source: str) -> bool:
        """A token sent through TLS is never sent without it, and another machine's loopback is not this one's."""
        if not config.is_base_url(url) or (urlsplit(self._first).scheme, urlsplit(url).scheme) == ("https", "http"):
            return False
        return _is_loopback(source) or not _is_loopback(url)


def _is_loopback(url: str) -> bool:
    return config.is_loopback(urlsplit(url).hostname or "")
