"""Forwards what an array's writers store in the first replica of an extent to the other replicas.

The native server keeps each extent's backlog and sends it. This decides when, to whom, and in which thread. One job
runs for an extent at a time, so its followers get its content in order.
`docs/internals/decisions/0047-the-first-replica-orders-writes.md` has the protocol.
"""

import logging
import queue
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from weft._native import ArrayChannel, Server
from weft.dataplane.follower_links import FollowerLinks, OwnNode
from weft.model.errors import FlushInterrupted, Internal, StaleGeneration, TimedOut, WeftError
from weft.model.followers import ExtentKey, Followers
from weft.model.stripes import STRIPE_BYTES

_COMPARED_STRIPES: Final = 16
"""Stripes that one job compares. The extent's writers wait meanwhile, for a few milliseconds."""
_IDLE_MS: Final = 500
_WAITING_MS: Final = 50
"""How often extents are looked at that wait for a retry or a layout."""
_PAUSE_FIRST_S: Final = 0.05
_PAUSE_MAX_S: Final = 2.0
_LAYOUT_S: Final = 5.0
"""How long writers wait for this node to learn the layout that they use. A heartbeat's reply takes milliseconds."""

_log: Final = logging.getLogger(__name__)


@dataclass
class _Due:
    """An extent that needs a job, which may start at `start_s`."""

    since_s: float
    start_s: float = 0.0
    pause_s: float = _PAUSE_FIRST_S
    lacks_layout: bool = False


class Forwarder:
    """Keeps the followers of one lender's extents equal to them. Its threads start with the first array."""

    def __init__(self, server: Server, own: OwnNode) -> None:
        self._server = server
        self._own = own
        self._lock = threading.Lock()
        self._followers: dict[ExtentKey, Followers] = {}
        self._on_settled: Callable[[], None] = lambda: None
        self._due: dict[ExtentKey, _Due] = {}
        self._running: dict[ExtentKey, _Due] = {}
        self._uncompared: dict[ExtentKey, int] = {}
        """The first stripe of each extent that may differ from its followers without being in the backlog."""
        self._lanes: dict[str, queue.SimpleQueue[ExtentKey | None]] = {}
        """The queue of each thread, by the first follower of its extents. So an unresponsive node delays no other."""
        self._dispatcher: threading.Thread | None = None
        self._is_closed = False

    def follow(self, changes: Mapping[ExtentKey, Followers | None], on_settled: Callable[[], None]) -> None:
        """Set the followers of extents; None if this has not their first replica.

        Any thread calls `on_settled` when `unsettled` shrinks.
        """
        with self._lock:
            self._on_settled = on_settled
            for key, now in changes.items():
                before = self._followers.get(key)
                if now is None:
                    self._followers.pop(key, None)
                    self._uncompared.pop(key, None)
                if now is None or now == before:
                    continue
                self._followers[key] = now
                # The previous first replica may have forwarded its last bytes to only some of the others.
                if key in self._uncompared or (before is None and now.has_content):
                    self._uncompared[key] = 0
                if key in self._uncompared or key in self._due:
                    self._due[key] = _Due(time.monotonic())
            self._start_due()
            if self._followers and self._dispatcher is None:
                self._dispatcher = threading.Thread(target=self._dispatch, name="weft backlogs", daemon=True)
                self._dispatcher.start()

    def unsettled(self) -> set[ExtentKey]:
        """The extents of sealed and mapped arrays whose followers may still differ."""
        with self._lock:
            compared = (key for key in self._uncompared if self._followers[key].use == "sealed")
            keys = {*self._server.extents_with_backlog(), *self._running, *compared}
            return {key for key in keys if key in self._followers and self._followers[key].use != "indexed"}

    def drain(self, timeout_s: float) -> None:
        """Wait until no extent has a backlog. Raises TimedOut."""
        deadline_s = time.monotonic() + timeout_s
        while self._server.extents_with_backlog():
            if time.monotonic() > deadline_s:
                raise TimedOut("the other replicas of an array do not take its last writes; check `weft status`")
            time.sleep(0.005)

    def close(self) -> None:
        """Let the threads end after their current jobs."""
        with self._lock:
            self._is_closed = True
            self._on_settled = lambda: None
            for lane in self._lanes.values():
                lane.put(None)

    def _dispatch(self) -> None:
        while not self._is_closed:
            key = self._server.next_backlog(_WAITING_MS if self._due else _IDLE_MS)
            with self._lock:
                if key is not None:
                    self._due.setdefault(key, _Due(time.monotonic()))
                self._start_due()

    def _start_due(self) -> None:
        """Queue every job that can start. Call it with the lock."""
        now_s = time.monotonic()
        for key, due in list(self._due.items()):
            if key in self._running or now_s < due.start_s or self._is_closed:
                continue
            followers = self._followers.get(key)
            others = () if followers is None else followers.nodes
            name = others[0].node_id if others else ""
            if name not in self._lanes:
                self._lanes[name] = queue.SimpleQueue()
                threading.Thread(target=self._work, args=(self._lanes[name],), name="weft forward", daemon=True).start()
            self._running[key] = self._due.pop(key)
            self._lanes[name].put(key)

    def _work(self, lane: "queue.SimpleQueue[ExtentKey | None]") -> None:
        links = FollowerLinks(self._own)
        unresponsive: tuple[float, TimedOut] | None = None
        while (key := lane.get()) is not None:
            followers, is_done = self._followers.get(key), False
            try:
                # Jobs that have queued behind a timeout would each wait as long for the same node.
                if unresponsive is not None and self._running[key].since_s < unresponsive[0]:
                    _raise_if_follower(unresponsive[1], followers)
                is_done = self._run_job(key, followers, links)
            except WeftError as error:
                if isinstance(error, TimedOut) and (unresponsive is None or error is not unresponsive[1]):
                    unresponsive = (time.monotonic(), error)
                self._tell_writers(key, error)
            except Exception as error:  # A defect must not end the thread, for which other arrays wait too.
                _log.exception("forwarding extent %d of region %s failed", key[1], key[0])
                self._tell_writers(key, Internal(repr(error)))
            finally:
                self._finish(key, followers, is_done=is_done)

    def _run_job(self, key: ExtentKey, followers: Followers | None, links: FollowerLinks) -> bool:
        """Forward the backlog, and compare some stripes. Returns False if this node lacks the writers' layout."""
        due = self._running[key]
        if followers is None:
            # No writer has generation 0, so this only tells whether the extent is still held.
            is_done = self._server.forward(*key, 0, ArrayChannel(), None)
        else:
            with links.use(key, followers) as (channel, access):
                is_done = self._server.forward(*key, followers.generation, channel, access)
                if is_done and (first := self._next_compared(key, followers)) is not None:
                    stripes = range(first, min(first + _COMPARED_STRIPES, followers.size_bytes // STRIPE_BYTES))
                    if access is not None:
                        self._server.forward_again(*key, channel.unequal_stripes(access, stripes))
                    self._note_compared(key, followers, stripes.stop)
        if not is_done and not due.lacks_layout:
            due.since_s, due.lacks_layout = time.monotonic(), True
        elif not is_done and time.monotonic() > due.since_s + _LAYOUT_S:
            message = f"{self._own.name} has not learned the array's layout; it cannot reach the coordinator"
            self._server.fail_writers(*key, self._own.name, True, message)
        return is_done

    def _next_compared(self, key: ExtentKey, followers: Followers) -> int | None:
        """A program that maps the array writes to all replicas itself, and a copy cannot be compared yet."""
        return None if followers.use == "mapped" or followers.copies else self._uncompared.get(key)

    def _note_compared(self, key: ExtentKey, followers: Followers, stripes: int) -> None:
        with self._lock:
            if self._followers.get(key) != followers:
                return
            if followers.replicas and stripes * STRIPE_BYTES < followers.size_bytes:
                self._uncompared[key] = stripes
                self._due.setdefault(key, _Due(time.monotonic()))
            else:
                del self._uncompared[key]

    def _tell_writers(self, key: ExtentKey, error: WeftError) -> None:
        if isinstance(error, StaleGeneration | FlushInterrupted):
            self._server.refuse_writers(*key, error.code, error.message)
        else:
            node, detail = error.facts.get("node", self._own.name), f"{self._own.name} cannot forward: {error.message}"
            self._server.fail_writers(*key, node, isinstance(error, TimedOut), detail)

    def _finish(self, key: ExtentKey, used: Followers | None, *, is_done: bool) -> None:
        with self._lock:
            due, followers, now_s = self._running.pop(key), self._followers.get(key), time.monotonic()
            if not is_done and followers != used:
                self._due[key] = _Due(now_s)
            elif not is_done:
                since_s = due.since_s if due.lacks_layout else now_s
                self._due[key] = _Due(
                    since_s, now_s + due.pause_s, min(2 * due.pause_s, _PAUSE_MAX_S), due.lacks_layout
                )
            self._start_due()
            if is_done and followers is not None and followers.use != "indexed" and key not in self._running:
                self._on_settled()


def _raise_if_follower(error: TimedOut, followers: Followers | None) -> None:
    others = () if followers is None else followers.nodes
    if any(one.node_id == error.facts.get("node") for one in others):
        raise error.with_traceback(None)
