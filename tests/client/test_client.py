"""`Client` and `AsyncClient`, with scripted answers and with a coordinator."""

import asyncio
import inspect
import json
import pydoc
import random
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import httpx
import pytest

import weft
from tests.api_client import running_coordinator
from tests.client.fakes import FakeClock, ScriptedHttp, answer
from weft.api.client.call import build_call
from weft.api.client.event_stream import EventStream
from weft.api.client.http import AsyncHttpxHttp
from weft.api.client.interfaces import AsyncStreamed, Request, Streamed
from weft.api.client.route_methods import with_route_methods
from weft.api.routes import ROUTES
from weft.client import AsyncClient, Client
from weft.model.errors import (
    BadArgument,
    Disconnected,
    Failed,
    InvalidField,
    NoSuitableNode,
    PoolUnavailable,
    PositionCompacted,
    Unreachable,
    WorkerReset,
)


def client(http: ScriptedHttp, clock: FakeClock | None = None, **settings: Any) -> Client:
    return Client(http=http, clock=clock or FakeClock(), chance=random.Random(1), token="t", **settings)  # type: ignore[arg-type]


def pools_refusal(code: str, status: int) -> Any:
    return answer({"success": False, "message": "no", "node_id": "a", "code": code}, status)


def event(position: int, index: int = 0, kind: str = "NodeRemoved") -> bytes:
    data = {
        "position": position,
        "index": index,
        "last": True,
        "sequence": position,
        "at_ms": 1,
        "cause": "c",
        "kind": kind,
        "event": {"type": kind, "node_id": "a"},
    }
    return f"event: {kind}\nid: {position}.{index}\ndata: {json.dumps(data)}\n\n".encode()


@pytest.mark.parametrize("route", ROUTES, ids=[route.operation for route in ROUTES])
def test_every_operation_is_a_method(route: Any) -> None:
    for made in (client(ScriptedHttp()), AsyncClient("http://x")):
        assert callable(getattr(made, route.operation))
        assert route.operation in dir(made)


@pytest.mark.parametrize(
    ("operation", "values", "method_and_target", "body"),
    [
        ("place_key", {"hash": "a/b", "rf": 2}, "GET /placement/a%2Fb?rf=2", None),
        ("show_cluster", {"at_least": 7}, "GET /cluster?at_least=7", None),
        ("schedule", {"cpu_req": 0.5, "explain": True}, "POST /schedule?explain=1", {"cpu_req": 0.5}),
        ("remove_node", {"node_id": 3}, "DELETE /nodes/3", None),
        ("place_job", {"placement": {"node_id": "a"}}, "POST /v2/placements", {"placement": {"node_id": "a"}}),
        ("watch_events", {"since": 4, "follow": False}, "GET /events?from=4&follow=0", None),
    ],
)
def test_arguments_become_path_query_and_body(
    operation: str, values: dict[str, Any], method_and_target: str, body: dict[str, Any] | None
) -> None:
    http = ScriptedHttp(answer([]) if operation == "place_key" else Failed("enough"))
    made = client(http)
    if operation == "place_key":
        assert made.call(operation, **values) == []
    else:
        with pytest.raises(Failed, match="enough"):
            made.call(operation, **values)
    [request] = http.requests
    assert f"{request.method} {request.target}" == method_and_target
    sent = json.loads(request.body) if request.body else None
    assert sent is None if body is None else body.items() <= sent.items()
    assert request.headers["authorization"] == "Bearer t"


@pytest.mark.parametrize(
    ("operation", "values", "message"),
    [
        ("place_key", {}, "needs hash"),
        ("place_key", {"hash": "k", "colour": 1}, "has no parameter colour"),
        ("schedule", {"at_least": 1}, "has no parameter at_least"),
        ("schedule", {"cpu_req": "much"}, "cpu_req"),
        ("nothing", {}, "no operation"),
    ],
)
def test_invalid_argument_is_rejected_before_sending(operation: str, values: dict[str, Any], message: str) -> None:
    with pytest.raises(BadArgument, match=message):
        client(ScriptedHttp()).call(operation, **values)


def test_unknown_operation_is_no_attribute() -> None:
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        client(ScriptedHttp()).nothing()


def test_operations_describe_themselves() -> None:
    made = Client("http://10.0.0.1:8080", token="secret")
    assert repr(made) == "<Client of the coordinator at http://10.0.0.1:8080>"
    assert {"get_endpoint", "show_endpoint"} <= set(dir(made))
    assert list(inspect.signature(made.get_placement).parameters) == ["hash", "rf", "at_least", "timeout"]
    assert "POST /nodes/{node_id}/endpoint" in pydoc.render_doc(made.register_endpoint)
    with pytest.raises(BadArgument, match=r"no parameter transport_typ; did you mean transport_type\?"):
        made.register_endpoint(0, transport_typ="tcp")
    with pytest.raises(BadArgument, match=r"takes \(node_id\) positionally"):
        made.register_endpoint(0, "tcp")
    made.close()


def test_client_does_not_show_a_password() -> None:
    with Client("http://ada:p@ss@10.0.0.1:8080") as made:
        assert repr(made) == "<Client of the coordinator at http://10.0.0.1:8080>"


def test_subclass_keeps_its_own_method() -> None:
    @with_route_methods
    class Base:
        def call(self, operation: str) -> str:
            return operation

    class Own(Base):
        def get_cluster(self) -> str:
            return "own " + super().get_cluster()

    assert [Own().get_cluster(), Own().get_cluster()] == ["own show_cluster"] * 2


def test_body_can_be_passed_whole() -> None:
    call = build_call("register_node", {}, body={"node_id": 1, "hostname": "h"})
    assert call.body == {"node_id": 1, "hostname": "h"}


def test_empty_reply_is_none() -> None:
    http = ScriptedHttp(answer(None, 204))
    http.answers[0] = http.answers[0].__class__(status=204, headers={}, body=b"")  # type: ignore[call-arg, union-attr]
    assert client(http).end_job(placement_id="p" + "0" * 16) is None


def test_retry_keeps_id_only_if_outcome_is_unknown() -> None:
    placed = answer({"placement_id": "p1", "node_id": "a", "pool_id": "p", "replica_id": "r", "node_address": None})
    http = ScriptedHttp(Disconnected("ended"), Unreachable("down"), pools_refusal("POOL_UNAVAILABLE", 503), placed)
    assert client(http).place_job(model="m").placement_id == "p1"
    first, second, third, fourth = (request.headers["weft-request-id"] for request in http.requests)
    assert first == second == third, "a retry after a lost answer has another id"
    assert fourth != third, "a retry after a definite refusal has the same id"


@pytest.mark.parametrize(
    ("code", "status", "error"),
    [
        ("POOL_UNAVAILABLE", 503, PoolUnavailable),
        ("WORKER_RESET", 410, WorkerReset),
        ("INVALID_PARAMS", 400, InvalidField),
        ("NO_SUITABLE_NODE", 404, NoSuitableNode),
    ],
)
def test_refusal_raises_same_class_in_every_family(code: str, status: int, error: type[Exception]) -> None:
    http = ScriptedHttp(*[pools_refusal(code, status)] * 50)
    with pytest.raises(error) as raised:
        client(http, timeout=1.0).place_job()
    assert raised.value.node_id == "a"  # type: ignore[attr-defined]


def test_retries_end_at_deadline() -> None:
    clock = FakeClock()
    with pytest.raises(Unreachable):
        client(ScriptedHttp(*[Unreachable("down")] * 99), clock, timeout=3.0).show_health()
    assert clock.at_s <= 1003


class StreamingHttp(ScriptedHttp):
    """Streams from a script. Each is a list of parts; an error among them is raised in its place."""

    def __init__(self, *streams: tuple[int, list[bytes | Exception]]) -> None:
        super().__init__()
        self.streams = list(streams)

    @contextmanager
    def stream(self, request: Request, quiet_s: float) -> Iterator[Streamed]:
        self.requests.append(request)
        status, parts = self.streams.pop(0)
        yield Streamed(status=status, headers={}, parts=_parts(parts))


def _parts(parts: list[bytes | Exception]) -> Iterator[bytes]:
    for part in parts:
        if isinstance(part, Exception):
            raise part
        yield part


class AsyncStreamingHttp(StreamingHttp):
    @asynccontextmanager
    async def stream(self, request: Request, quiet_s: float) -> AsyncIterator[AsyncStreamed]:  # type: ignore[override]
        self.requests.append(request)
        status, parts = self.streams.pop(0)

        async def read() -> AsyncIterator[bytes]:
            for part in _parts(parts):
                yield part

        yield AsyncStreamed(status=status, headers={}, parts=read())


class AwaitedClock(FakeClock):
    async def sleep(self, duration_s: float) -> None:  # type: ignore[override]
        super().sleep(duration_s)


BROKEN: tuple[tuple[int, list[bytes | Exception]], ...] = (
    (200, [event(1), event(2, 0)[:30], Disconnected("ended")]),
    (200, [b": still here\n\n", event(2, 0) + event(2, 1)]),
    (503, [json.dumps({"error": "busy", "code": "UNAVAILABLE", "fields": {}}).encode()]),
    (200, [event(3)[:10], event(3)[10:], event(4)]),
)


def test_broken_stream_resumes_after_last_event() -> None:
    http = StreamingHttp(*BROKEN)
    seen = []
    for one in client(http).events():
        seen.append(f"{one.position}.{one.index}")
        if one.position == 4:
            break
    assert seen == ["1.0", "2.0", "2.1", "3.0", "4.0"]
    assert [request.target.split("?")[1] for request in http.requests] == [
        "from=0&follow=1",
        "from=1.0&follow=1",
        "from=2.1&follow=1",
        "from=2.1&follow=1",
    ]


def test_broken_async_stream_resumes() -> None:
    async def scenario() -> list[str]:
        http = AsyncStreamingHttp(*BROKEN)
        made = AsyncClient(http=http, clock=AwaitedClock(), chance=random.Random(1))  # type: ignore[arg-type]
        seen = []
        async for one in made.events():
            seen.append(f"{one.position}.{one.index}")
            if one.position == 4:
                break
        return seen

    assert asyncio.run(scenario()) == ["1.0", "2.0", "2.1", "3.0", "4.0"]


def test_stream_resumes_after_a_pause_longer_than_the_timeout():
    clock = FakeClock()
    events = client(StreamingHttp(*BROKEN), clock, timeout=10).events()
    assert next(events).position == 1
    clock.sleep(14)
    assert next(events).position == 2


def test_async_stream_resumes_after_a_pause_longer_than_the_timeout():
    async def scenario():
        clock = AwaitedClock()
        events = AsyncClient(http=AsyncStreamingHttp(*BROKEN), clock=clock, timeout=10).events()
        assert (await anext(events)).position == 1
        await clock.sleep(14)
        assert (await anext(events)).position == 2

    asyncio.run(scenario())


def test_stream_fails_once_an_outage_has_lasted_for_the_timeout():
    clock, http = FakeClock(), StreamingHttp(BROKEN[0], *[(200, [Disconnected("ended")])] * 100)
    began_s = clock.now_s()
    with pytest.raises(Disconnected):
        list(client(http, clock, timeout=10).events())
    assert clock.now_s() - began_s == 10


def test_stream_without_follow_ends_with_log() -> None:
    http = StreamingHttp((200, [event(1), event(2)]))
    assert [one.position for one in client(http).events(follow=False)] == [1, 2]


def test_compacted_log_is_reported_with_oldest_position() -> None:
    gone = {"error": "gone", "code": "POSITION_COMPACTED", "fields": {"from": 1, "oldest": 9}}
    with pytest.raises(PositionCompacted) as raised:
        list(client(StreamingHttp((410, [json.dumps(gone).encode()]))).events(since=1))
    assert raised.value.oldest == 9


def test_invalid_event_is_error() -> None:
    stream = EventStream()
    with pytest.raises(Failed, match="unknown to this version"):
        list(stream.feed(b"id: 1.0\ndata: {}\n\n"))


def test_clients_are_exported_by_package() -> None:
    assert weft.Client is Client
    assert weft.AsyncClient is AsyncClient


def test_async_client_with_coordinator() -> None:
    async def scenario() -> None:
        async with running_coordinator() as running:
            transport = httpx.ASGITransport(app=running.coordinator.app)
            async with AsyncClient(http=AsyncHttpxHttp("http://coordinator", transport=transport)) as made:
                for name, zone in (("n1", "a"), ("n2", "b"), ("n3", "c")):
                    await made.register_storage_node(id=name, zone=zone, addr="10.0.0.1:50051", capacity_gb=1)
                await made.take_node_stats(node_id="n2", cpu_free=0.5, ram_free_mb=100.0)
                assert (await made.schedule(cpu_req=0.2)).node_id == "n2"
                assert sorted(await made.get_placement("k", rf=3)) == ["n1", "n2", "n3"]
                with pytest.raises(NoSuitableNode):
                    await made.schedule(cpu_req=0.9)
                kinds = [one.kind async for one in made.events(follow=False)]
                assert kinds.count("NodeRegistered") == 3

    asyncio.run(scenario())
