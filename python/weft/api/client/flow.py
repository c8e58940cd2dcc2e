"""Client logic without I/O. A flow is a generator that yields a request for an effect and is resumed with the result.

    Send(request, timeout_s)   → the Response; a transport error is raised inside the flow
    Pause(longest_s)           → None, after a random time between half of it and all of it, so that many clients do
                                 not retry at the same moment
    Now()                      → seconds of a monotonic clock
    Mint()                     → a new request id

`run` and `run_async` perform these effects, so the sync and the async client share one implementation, and tests need
neither sockets nor clocks. Flows are composed with `yield from`. h11 and httpx's authentication work the same way.
"""

from collections.abc import Generator
from typing import Any

from msgspec import Struct

from weft.api.client.interfaces import AsyncClock, AsyncHttp, Request, Rng, SyncClock, SyncHttp
from weft.model.errors import WeftError


class Send(Struct, frozen=True):
    """Sends a request; the result is its response."""

    request: Request
    timeout_s: float


class Pause(Struct, frozen=True):
    """Waits."""

    longest_s: float


class Now(Struct, frozen=True):
    """Reads the clock."""


class Mint(Struct, frozen=True):
    """Creates a request id."""


type Step = Send | Pause | Now | Mint
type Flow[T] = Generator[Step, Any, T]


def now() -> Flow[float]:
    """The current time inside a flow: `at_s = yield from now()`."""
    at_s: float = yield Now()
    return at_s


def run[T](flow: Flow[T], http: SyncHttp, clock: SyncClock, rng: Rng) -> T:
    """Run a flow to its end in this thread. Raises what the flow raises."""
    given: Any = None
    error: WeftError | None = None
    while True:
        try:
            step = flow.send(given) if error is None else flow.throw(error)
        except StopIteration as end:
            result: T = end.value
            return result
        except WeftError as failure:
            raise failure.with_traceback(None) from _briefly(failure.__cause__)
        given, error = None, None
        try:
            match step:
                case Send(request, timeout_s):
                    given = http.send(request, timeout_s)
                case Pause(longest_s):
                    clock.sleep(_scattered(longest_s, rng))
                case Now():
                    given = clock.now_s()
                case Mint():
                    given = f"{rng.getrandbits(64):016x}"
        except WeftError as caught:
            error = caught


async def run_async[T](flow: Flow[T], http: AsyncHttp, clock: AsyncClock, rng: Rng) -> T:
    """Run a flow to its end in this task. Raises what the flow raises."""
    given: Any = None
    error: WeftError | None = None
    while True:
        try:
            step = flow.send(given) if error is None else flow.throw(error)
        except StopIteration as end:
            result: T = end.value
            return result
        except WeftError as failure:
            raise failure.with_traceback(None) from _briefly(failure.__cause__)
        given, error = None, None
        try:
            match step:
                case Send(request, timeout_s):
                    given = await http.send(request, timeout_s)
                case Pause(longest_s):
                    await clock.sleep(_scattered(longest_s, rng))
                case Now():
                    given = clock.now_s()
                case Mint():
                    given = f"{rng.getrandbits(64):016x}"
        except WeftError as caught:
            error = caught


def _briefly(cause: BaseException | None) -> BaseException | None:
    """The cause of a failure without its own history.

    The steps of a flow and of the HTTP library would fill a notebook's screen, and say nothing about the program.
    """
    if cause is not None:
        cause.__cause__ = cause.__context__ = None
        cause.__traceback__ = None
    return cause


def _scattered(longest_s: float, rng: Rng) -> float:
    return longest_s * (0.5 + 0.5 * rng.random())
