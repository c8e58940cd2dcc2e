"""A simulated network: it carries real requests between simulated processes, and loses, delays and repeats some.

Every message uses a link from one machine to another, and a link may be cut in only one direction. A request whose
answer is lost has taken effect. Its sender learns what a real socket would report: that there is no listener (the
request did not arrive), that the connection ended, or nothing until the timeout.

Requests may overtake each other, as on different connections. A repeated request arrives twice with the same id, as
when a proxy retries; only its first answer is returned.

Answers may be streams. Their parts stay in order, and none is lost without ending the connection: after a lost part
nothing more arrives. The reader gets an error, or notices the silence.
"""

import asyncio
import random
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, MutableMapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from contextvars import copy_context
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from weft.api.client.interfaces import AsyncStreamed, Request, Response
from weft.api.server.asgi import ASGIApp
from weft.model.actor import ACTOR_HEADER
from weft.model.errors import Disconnected, TimedOut, Unreachable, WeftError
from weft.runtime.interfaces import Answer
from weft.testing.loop import OWNER, SimulatedLoop
from weft.testing.process import Process

_CONNECT_S_MAX = 2.0


class Weather(msgspec.Struct, frozen=True, kw_only=True):
    """The network's condition. Probabilities are per message; a slow message takes up to `slow_s_max`."""

    delay_s_min: float = 0.0002
    delay_s_max: float = 0.002
    slow: float = 0.0
    slow_s_max: float = 0.0
    loss: float = 0.0
    repeat: float = 0.0


CALM = Weather()
_END: Final = None
"""Marks the regular end of a stream."""


class Pipe:
    """The parts of a stream that are being sent, in order. Once `torn`, nothing more arrives."""

    __slots__ = ("arrived", "due_s", "sent", "server", "torn")

    def __init__(self) -> None:
        self.arrived: asyncio.Queue[Response | bytes | WeftError | None] = asyncio.Queue()
        self.sent: deque[Response | bytes | None] = deque()
        self.due_s = 0.0
        self.server: object | None = None
        self.torn = False


@dataclass(slots=True, eq=False)
class Exchange:
    """One request and its outcome."""

    number: int
    source: Process
    target: str
    request: Request
    answer: asyncio.Future[Response]
    left: asyncio.Future[None]
    pipe: Pipe | None = None
    server: Process | None = None


class Network:
    """The listeners and the cut links. `watch` is called with every answer when it leaves its server."""

    def __init__(self, loop: SimulatedLoop, rng: random.Random, note: Callable[[str], None]) -> None:
        self.weather = CALM
        self.watch: Callable[[Exchange, Response], None] = lambda _exchange, _response: None
        self.route: Callable[[str], str] = lambda target: target
        """The machine that answers at an address; a load balancer uses it for several coordinators."""
        self._loop = loop
        self._random = rng
        self._note = note
        self._context = copy_context()
        self._context.run(OWNER.set, None)
        self._servers: dict[str, tuple[Process, ASGIApp]] = {}
        self._cut: set[tuple[str, str]] = set()
        self._count = 0

    def serve(self, hostname: str, process: Process, app: ASGIApp) -> None:
        """Register a listening process."""
        self._servers[hostname] = (process, app)

    def stop_serving(self, hostname: str) -> None:
        """Remove the listener at an address."""
        self._servers.pop(hostname, None)

    def cut(self, source: str, target: str, *, both: bool = True) -> None:
        """Cut the link from one machine to another, by default in both directions."""
        self._cut.add((source, target))
        if both:
            self._cut.add((target, source))

    def heal(self, source: str, target: str) -> None:
        """Repair a link in both directions."""
        self._cut -= {(source, target), (target, source)}

    def heal_all(self) -> None:
        """Repair every link."""
        self._cut.clear()

    @property
    def cuts(self) -> list[tuple[str, str]]:
        """The links that are cut."""
        return sorted(self._cut)

    def carries(self, source: str, target: str) -> bool:
        """Whether a link works."""
        return (source, target) not in self._cut

    def delay_s(self) -> float:
        """The delay of the next message."""
        weather, rng = self.weather, self._random
        if weather.slow and rng.random() < weather.slow:
            return rng.uniform(weather.delay_s_max, weather.slow_s_max)
        return rng.uniform(weather.delay_s_min, weather.delay_s_max)

    def loses(self) -> bool:
        """Whether the next message is lost."""
        return self._random.random() < self.weather.loss

    def after(self, delay_s: float, callback: Callable[..., None], *args: Any) -> None:
        """Schedule a callback that belongs to no process."""
        self._later(delay_s, callback, *args)

    async def cross(self, source: Process, target: str) -> None:
        """Wait as long as a round trip to another machine. Raises `TimedOut` when a link is cut."""
        await asyncio.sleep(2 * self.delay_s())
        if not (self.carries(source.name, target) and self.carries(target, source.name)):
            raise TimedOut(f"{target} did not answer {source.name}")

    async def send(self, source: Process, target: str, request: Request, timeout_s: float) -> Response:
        """Send a request and return its answer, or raise what a socket would report."""
        exchange = self._begin(source, target, request)
        deadline = self._later(timeout_s, self._end, exchange, TimedOut(f"no answer in {timeout_s:.0f} s"))
        self._depart(exchange)
        try:
            return await exchange.answer
        finally:
            deadline.cancel()
            exchange.answer.cancel()
            self._leave(exchange)

    @asynccontextmanager
    async def stream(
        self, source: Process, target: str, request: Request, quiet_s: float
    ) -> AsyncGenerator[AsyncStreamed]:
        """Send a request and return a streamed answer. Fails after `quiet_s` without a part."""
        exchange = self._begin(source, target, request)
        exchange.pipe = pipe = Pipe()
        self._depart(exchange)
        try:
            begun = await self._take(pipe, quiet_s)
            assert isinstance(begun, Response), "a stream begins with its status"
            yield AsyncStreamed(status=begun.status, headers=begun.headers, parts=self._parts(pipe, quiet_s))
        finally:
            self._leave(exchange)

    def _begin(self, source: Process, target: str, request: Request) -> Exchange:
        if not source.alive:
            raise Unreachable("this process was killed")
        self._count += 1
        self._note(f"{source.name} > {target} #{self._count} {request.method} {request.target}")
        return Exchange(self._count, source, target, request, self._loop.create_future(), self._loop.create_future())

    async def _parts(self, pipe: Pipe, quiet_s: float) -> AsyncIterator[bytes]:
        while isinstance(part := await self._take(pipe, quiet_s), bytes):
            yield part

    async def _take(self, pipe: Pipe, quiet_s: float) -> Response | bytes | None:
        try:
            async with asyncio.timeout(quiet_s):
                arrived = await pipe.arrived.get()
        except TimeoutError:
            raise TimedOut(f"nothing came for {quiet_s:.0f} s") from None
        if isinstance(arrived, WeftError):
            raise arrived
        return arrived

    def _send_part(self, exchange: Exchange, pipe: Pipe, part: Response | bytes | None) -> None:
        """Send a part of a stream, which arrives after the earlier ones."""
        if self._random.random() < self.weather.loss:
            self._later(self.delay_s(), self._tear, exchange, pipe, self._random.random() < 0.5)
        pipe.due_s = max(pipe.due_s, self._loop.time() + self.delay_s())
        pipe.sent.append(part)
        self._later(pipe.due_s - self._loop.time(), self._arrive_part, exchange, pipe)

    def _arrive_part(self, exchange: Exchange, pipe: Pipe) -> None:
        part = pipe.sent.popleft()
        if not self.carries(exchange.target, exchange.source.name):
            pipe.torn = True
        if not pipe.torn:
            pipe.arrived.put_nowait(part)

    def _tear(self, exchange: Exchange, pipe: Pipe, told: bool) -> None:
        pipe.torn = True
        if told:
            self._end(exchange, Disconnected("the connection ended"))

    def _depart(self, exchange: Exchange) -> None:
        rng, weather = self._random, self.weather
        there, back = exchange.source.name, exchange.target
        if not (self.carries(there, back) and self.carries(back, there)) and rng.random() < 0.5:
            # There was no open connection, and no new one can be made.
            self._later(_CONNECT_S_MAX, self._end, exchange, Unreachable("nothing answers there"))
            return
        if rng.random() < weather.loss:
            self._lose(exchange)
        else:
            self._later(self.delay_s(), self._arrive, exchange)
        if rng.random() < weather.repeat:
            self._later(self.delay_s() + self.delay_s(), self._arrive, exchange)

    def _arrive(self, exchange: Exchange) -> None:
        if not self.carries(exchange.source.name, exchange.target):
            return
        listening = self._servers.get(self.route(exchange.target))
        if listening is None or not listening[0].alive:
            self._later(self.delay_s(), self._refuse, exchange)
            return
        process, app = listening
        process.spawn(self._serve(exchange, process, app), f"request-{exchange.number}")

    def _refuse(self, exchange: Exchange) -> None:
        if self.carries(exchange.target, exchange.source.name):
            self._end(exchange, Unreachable("no process listens there"))

    def _lose(self, exchange: Exchange) -> None:
        """Lose a message. Half of the time the connection ends visibly."""
        if self._random.random() < 0.5:
            self._later(self.delay_s(), self._end, exchange, Disconnected("the connection ended"))

    async def _serve(self, exchange: Exchange, process: Process, app: ASGIApp) -> None:
        request = exchange.request
        path, _, query = request.target.partition("?")
        scope: dict[str, Any] = {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "http_version": "1.1",
            "method": request.method,
            "scheme": "http",
            "path": unquote(path),
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "root_path": "",
            "headers": [(name.encode(), value.encode()) for name, value in request.headers.items()],
            "client": (exchange.source.name, 1),
            "server": (exchange.target, 80),
        }
        asked = False
        status, headers, parts = 0, {}, []
        pipe, token = exchange.pipe, object()

        async def receive() -> MutableMapping[str, Any]:
            nonlocal asked
            if not asked:
                asked = True
                return {"type": "http.request", "body": request.body or b"", "more_body": False}
            await asyncio.shield(exchange.left)
            return {"type": "http.disconnect"}

        async def send(message: MutableMapping[str, Any]) -> None:
            nonlocal status, headers
            if message["type"] == "http.response.start":
                status = message["status"]
                headers = _decoded(message["headers"])
                if pipe is not None and pipe.server is None:
                    pipe.server = token
                    self._begin_stream(exchange, process, pipe, Response(status=status, headers=headers, body=b""))
            elif pipe is None:
                parts.append(message.get("body", b""))
            elif pipe.server is token and process.alive:
                if body := message.get("body", b""):
                    self._send_part(exchange, pipe, body)
                if not message.get("more_body"):
                    self._send_part(exchange, pipe, _END)

        try:
            await app(scope, receive, send)
        except asyncio.CancelledError:
            if not process.fell_silent:
                self._later(self.delay_s(), self._end, exchange, Disconnected("the connection ended"))
            raise
        if pipe is not None:
            return
        response = Response(status=status, headers=headers, body=b"".join(parts))
        self._answer(exchange, process, response)

    def _begin_stream(self, exchange: Exchange, process: Process, pipe: Pipe, begun: Response) -> None:
        if not process.alive:
            return
        self._note(f"{exchange.target} < #{exchange.number} {begun.status} and goes on")
        exchange.server = process
        self.watch(exchange, begun)
        self._send_part(exchange, pipe, begun)

    def _answer(self, exchange: Exchange, process: Process, response: Response) -> None:
        if not process.alive:
            return
        self._note(f"{exchange.target} < #{exchange.number} {response.status}")
        exchange.server = process
        self.watch(exchange, response)
        if self._random.random() < self.weather.loss:
            self._lose(exchange)
            return
        self._later(self.delay_s(), self._deliver, exchange, response)

    def _deliver(self, exchange: Exchange, response: Response) -> None:
        if self.carries(exchange.target, exchange.source.name) and not exchange.answer.done():
            exchange.answer.set_result(response)

    def _end(self, exchange: Exchange, error: WeftError) -> None:
        if exchange.pipe is not None:
            exchange.pipe.arrived.put_nowait(error)
        elif not exchange.answer.done():
            exchange.answer.set_exception(error)

    def _leave(self, exchange: Exchange) -> None:
        """End the client's side of the connection. The server notices it if the link works."""
        if not exchange.left.done() and not exchange.source.fell_silent:
            self._later(self.delay_s(), self._part, exchange)

    def _part(self, exchange: Exchange) -> None:
        if self.carries(exchange.source.name, exchange.target) and not exchange.left.done():
            exchange.left.set_result(None)

    def _later(self, delay_s: float, callback: Callable[..., None], *args: Any) -> asyncio.TimerHandle:
        """Schedule a callback of the network itself, which a paused process does not delay."""
        return self._loop.call_later(delay_s, callback, *args, context=self._context)


class SimulatedHttp:
    """The client's `AsyncHttp` from one process to one address. Its requests name `actor`, if there is one."""

    def __init__(self, network: Network, source: Process, target: str, actor: str | None = None) -> None:
        self._network, self._source, self._target, self._actor = network, source, target, actor

    async def send(self, request: Request, timeout_s: float) -> Response:
        """Return the response within the timeout."""
        target = self._target if request.at is None else request.at.removeprefix("http://")
        if self._actor is not None:
            request = replace(request, headers={**request.headers, ACTOR_HEADER: self._actor})
        return await self._network.send(self._source, target, request, timeout_s)

    def stream(self, request: Request, quiet_s: float) -> AbstractAsyncContextManager[AsyncStreamed]:
        """The response as it arrives. Fails after `quiet_s` without a part."""
        return self._network.stream(self._source, self._target, request, quiet_s)

    async def close(self) -> None:
        """Do nothing."""


class SimulatedAnyHttp:
    """The coordinator's `Http` from one process to any machine. A URL's host is the machine's name."""

    def __init__(self, network: Network, source: Process) -> None:
        self._network, self._source = network, source

    async def send(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str],
        body: bytes,
        timeout_ms: int,
        answer_bytes_max: int,  # noqa: ARG002 — answers here are always shorter.
    ) -> Answer:
        """Return the whole answer within the timeout."""
        hostname, slash, rest = url.removeprefix("http://").partition("/")
        lower = {name.lower(): value for name, value in headers.items()}
        request = Request(method=method, target=slash + rest or "/", headers=lower, body=body)
        response = await self._network.send(self._source, hostname, request, timeout_ms / 1_000)
        return Answer(response.status, response.headers, response.body)

    async def close(self) -> None:
        """Do nothing."""


def _decoded(headers: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    return {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in headers}
