"""Sends requests to the other coordinators, again and again until one is answered or the deadline has passed.

A repeated request has the same bytes, so the peer recognises it and answers as before. Whether the request or its
answer was lost makes no difference then.
"""

import asyncio
import base64
import contextlib
from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from weft.coordinator.committee.messages import ID_BYTES, Describe, Post, Reply, Request, RequestRefused, read_reply
from weft.model.decoding import decode_json
from weft.model.errors import BadMessage, Failed, TimedOut, VoteRefused, WeftError
from weft.model.url_redaction import redact
from weft.runtime.interfaces import Answer, Clock, Http, Random

TRY_MS_MAX: Final = 1_000
"""The time after which a request is sent again. A peer answers in a few milliseconds, or is busy or gone."""
_PAUSE_MS: Final = 50
_PAUSE_MS_MAX: Final = 500
_FAILURES_MAX: Final = 3
"""Requests without an answer after which a peer counts as failed."""
ANSWER_BYTES_MAX: Final = 1 << 20


class PeerState(StrEnum):
    """Whether a peer answers."""

    UNKNOWN = "unknown"
    CONNECTED = "connected"
    DISCONNECTED = "disconnected"
    FAILED = "failed"


class PeerHealth(msgspec.Struct, frozen=True, kw_only=True):
    """What this coordinator knows of a peer. `failures` counts requests since its last answer.

    `public_key` is the key that it last answered with, empty if it is not known.
    """

    last_seen_ms: int | None = None
    failures: int = 0
    public_key: bytes = b""

    @property
    def state(self) -> PeerState:
        """The state that follows."""
        if self.failures >= _FAILURES_MAX:
            return PeerState.FAILED
        if self.failures:
            return PeerState.DISCONNECTED
        return PeerState.UNKNOWN if self.last_seen_ms is None else PeerState.CONNECTED


class PeerReply(NamedTuple):
    """A reply, its sender's public key, and the envelope it came in."""

    reply: Reply
    sender: bytes
    envelope: bytes


class CommitteePeers:
    """The other coordinators, and how they answered lately."""

    def __init__(self, post: Post, http: Http, clock: Clock, random: Random, urls: Iterable[str] = ()) -> None:
        self._urls = {redact(url): url for url in urls}
        """The configured URL of each address. Addresses are in the log, so they have no login."""
        self._post = post
        self._http = http
        self._clock = clock
        self._random = random
        self._known: dict[str, PeerHealth] = {}

    def status_of(self, address: str) -> PeerHealth:
        """How a peer answered lately."""
        return self._known.get(redact(address), PeerHealth())

    async def ping(self, addresses: Iterable[str]) -> None:
        """Ask all of these once whether they run, so that their status is up to date."""

        async def check(address: str) -> None:
            # The status has what went wrong.
            with contextlib.suppress(WeftError):
                await self.ask(address, b"", Describe(), TRY_MS_MAX)

        await asyncio.gather(*(check(address) for address in addresses))

    async def ask(self, address: str, public_key: bytes, request: Request, within_ms: int) -> PeerReply:
        """Send a request until it is answered. `public_key` is the peer's, or empty if it is not known yet.

        Raises `VoteRefused` if the peer refuses, `BadMessage` if another coordinator answers, and `TimedOut`.
        """
        # The log of an earlier version may have a login.
        if (shown := redact(address)) != address:
            self._urls.setdefault(shown, address)
            address = shown
        ends_ms = self._clock.monotonic_ms() + within_ms
        request_id = self._random.draw(ID_BYTES)
        envelope = self._post.close(request, public_key, request_id, self._clock.now_ms(), is_reply=False)
        pause_ms, last = _PAUSE_MS, "no answer"
        while (left_ms := ends_ms - self._clock.monotonic_ms()) > 0:
            try:
                data = await self._send(address, envelope, min(left_ms, TRY_MS_MAX))
            except Failed as error:
                self._note_failure(address)
                last = error.message
                await asyncio.sleep(min(pause_ms, left_ms) / 1_000)
                pause_ms = min(2 * pause_ms, _PAUSE_MS_MAX)
                continue
            sender = self._post.open(data, is_reply=True).sender
            self._known[address] = PeerHealth(last_seen_ms=self._clock.now_ms(), public_key=sender)
            return self._read(address, public_key, request_id, data)
        raise TimedOut(f"{address} timed out after {within_ms} ms: {last}", url=address)

    async def _send(self, address: str, envelope: bytes, timeout_ms: int) -> bytes:
        """Send one request. Raises `Failed` without an answer, and `BadMessage` if the peer refuses the envelope."""
        answer = await self._http.send(
            "POST",
            f"{self._urls.get(address, address)}/peer/message",
            headers={"content-type": "application/json"},
            body=msgspec.json.encode({"envelope": base64.b64encode(envelope).decode()}),
            timeout_ms=timeout_ms,
            answer_bytes_max=ANSWER_BYTES_MAX,
        )
        return _parse_answer(address, answer)

    def _read(self, address: str, public_key: bytes, request_id: bytes, data: bytes) -> PeerReply:
        envelope = self._post.open(data, is_reply=True)
        if envelope.id != request_id:
            raise BadMessage(f"{address} sent the response to another request", check="replay")
        if public_key and envelope.sender != public_key:
            raise BadMessage(f"{address} is now a different member", check="sender")
        reply = read_reply(envelope)
        if isinstance(reply, RequestRefused):
            raise VoteRefused(f"{address} rejected the request: {reply.reason}", check=reply.check)
        return PeerReply(reply, envelope.sender, data)

    def _note_failure(self, address: str) -> None:
        status = self.status_of(address)
        self._known[address] = msgspec.structs.replace(status, failures=status.failures + 1)


def _parse_answer(address: str, answer: Answer) -> bytes:
    """The envelope in an HTTP answer. Raises `Failed` or `BadMessage`."""
    try:
        body = decode_json(answer.body, dict[str, object])
        if answer.status == 200:
            return base64.b64decode(str(body["envelope"]), validate=True)
    except (msgspec.DecodeError, KeyError, ValueError) as error:
        raise Failed(f"{address} sent an invalid response") from error
    why = f"{address} rejected the message: {body.get('error', answer.status)}"
    error_class: type[WeftError] = BadMessage if 400 <= answer.status < 500 else Failed
    raise error_class(why, check="refused")
