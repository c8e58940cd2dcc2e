"""Clients that reach a follower go on to the writer that it names."""

import asyncio
import random
from typing import Any

import httpx
import pytest

from tests.api_client import running_coordinator
from tests.client.fakes import FakeClock, ScriptedHttp, answer, refusal
from weft.api.client.http import AsyncHttpxHttp, SyncHttpxHttp
from weft.api.client.interfaces import Response
from weft.client import AsyncClient, Client
from weft.ledger.journal import MemoryJournal
from weft.model.errors import Disconnected, NotTheWriter, Unavailable, Unreachable

WRITER = "http://10.0.0.2:8080"
OF_THE_CLUSTER = {"weft-cluster": "ours"}


def refusal_of_follower(writer: str = WRITER, family: str = "cluster") -> Any:
    fields = {"writer": writer}
    if family == "cluster":
        return answer({"detail": "this one follows", "code": "NOT_THE_WRITER", "fields": fields}, 503)
    return refusal("NOT_THE_WRITER", "this one follows", 503, **fields)


def client(http: ScriptedHttp, clock: FakeClock, **settings: Any) -> Client:
    return Client(http=http, clock=clock, chance=random.Random(1), token="t", **settings)  # type: ignore[arg-type]


DELETED = answer({"node_id": 3, "status": "removed", "remaining_nodes": 0})


@pytest.mark.parametrize("family", ["cluster", "weft"])
def test_client_retries_at_named_writer(family: str) -> None:
    http, clock = ScriptedHttp(refusal_of_follower(family=family), DELETED), FakeClock()
    assert client(http, clock).remove_node(node_id=3).remaining_nodes == 0
    assert [request.at for request in http.requests] == [None, WRITER]
    assert len({request.headers["weft-request-id"] for request in http.requests}) == 1
    assert http.requests[1].headers["authorization"] == "Bearer t"
    assert clock.slept_s == []


def test_client_returns_to_follower_if_writer_is_gone() -> None:
    http = ScriptedHttp(
        refusal_of_follower(), Unreachable("down"), refusal_of_follower("http://10.0.0.3:8080"), DELETED
    )
    client(http, FakeClock()).remove_node(node_id=3)
    assert [request.at for request in http.requests] == [None, WRITER, None, "http://10.0.0.3:8080"]


def test_followers_naming_each_other_are_asked_with_pauses() -> None:
    http, clock = (
        ScriptedHttp(*[refusal_of_follower(WRITER), refusal_of_follower("http://10.0.0.1:8080")] * 50),
        FakeClock(),
    )
    with pytest.raises(NotTheWriter):
        client(http, clock, timeout=5.0).remove_node(node_id=3)
    assert len(http.requests) < 40
    assert 3.0 < sum(clock.slept_s) <= 5.0


def test_readiness_check_is_not_redirected() -> None:
    http = ScriptedHttp(*[refusal_of_follower(family="weft")] * 50)
    with pytest.raises(NotTheWriter):
        client(http, FakeClock(), timeout=1.0).show_ready()
    assert {request.at for request in http.requests} == {None}


def test_client_waits_at_follower_without_writer() -> None:
    http, clock = ScriptedHttp(*[refusal_of_follower("")] * 50), FakeClock()
    with pytest.raises(NotTheWriter):
        client(http, clock, timeout=5.0).remove_node(node_id=3)
    assert {request.at for request in http.requests} == {None}


@pytest.mark.parametrize(
    "strange",
    [
        "file:///etc/passwd",
        "ftp://10.0.0.2",
        "10.0.0.2",
        "http://",
        "http://[",
        "http://10.0.0.2:99999",
        "http://10.0.0.2:port",
        "http://me@10.0.0.2",
        "http://10.0.0.2/elsewhere?path=",
        "http://10.0.0.2#",
        "http://10.0.0.2\r\nx: y",
        "http://10.0.0.2 ",
    ],
)
def test_invalid_writer_address_is_ignored(strange: str) -> None:
    http = ScriptedHttp(refusal_of_follower(strange), DELETED)
    client(http, FakeClock()).remove_node(node_id=3)
    assert [request.at for request in http.requests] == [None, None]


@pytest.mark.parametrize(("first", "second"), [("https://first", "https://first"), ("http://first", WRITER)])
def test_token_for_https_is_not_sent_over_http(first: str, second: str) -> None:
    asked: list[str] = []

    def reply(request: httpx.Request) -> httpx.Response:
        asked.append(f"{request.url.scheme}://{request.url.netloc.decode()}")
        body = DELETED if len(asked) > 1 else refusal_of_follower()
        return httpx.Response(body.status, headers=OF_THE_CLUSTER, content=body.body)

    made = client(SyncHttpxHttp(first, transport=httpx.MockTransport(reply)), FakeClock())  # type: ignore[arg-type]
    made.remove_node(node_id=3)
    made.close()
    assert asked == [first, second]


def test_redirected_retry_keeps_request_id() -> None:
    for others in (
        [refusal_of_follower()],
        [refusal_of_follower(""), refusal_of_follower("")],
        [refusal_of_follower(), refusal_of_follower("http://10.0.0.1:8080")],
    ):
        http = ScriptedHttp(Disconnected("cut"), *others, DELETED)
        client(http, FakeClock()).remove_node(node_id=3)
        assert len({request.headers["weft-request-id"] for request in http.requests}) == 1


def test_client_reaches_writer_through_follower() -> None:
    class Shared(MemoryJournal):
        async def close(self) -> None: ...

        async def wait(self, after: Any, ms_max: int) -> None:
            await asyncio.sleep(0.005)

    class TwoHosts(httpx.AsyncBaseTransport):
        """A network on which two coordinators are reached by their names."""

        def __init__(self, **apps: Any) -> None:
            self._transports = {name: httpx.ASGITransport(app=app) for name, app in apps.items()}

        async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
            response = await self._transports[request.url.host].handle_async_request(request)
            response.headers.update(OF_THE_CLUSTER)  # The server adds it, not the application.
            return response

    async def scenario() -> None:
        journal = Shared()
        async with (
            running_coordinator(journal, shared=journal, address="http://one") as one,
            running_coordinator(journal, shared=journal, address="http://other") as other,
        ):
            network = TwoHosts(one=one.coordinator.app, other=other.coordinator.app)
            made = AsyncClient(http=AsyncHttpxHttp("http://other", transport=network))
            assert (await made.found_cluster(name="c")).cluster_name == "c"
            assert (
                await made.register_storage_node(id="n1", zone="a", addr="10.0.0.1:50051", capacity_gb=1)
            ) is not None
            position = one.coordinator.writer.state.marks.position
            assert (await made.show_cluster(at_least=position)).nodes == 1
            one.coordinator.writer.close()
            with pytest.raises(Unavailable):
                await made.call("remove_node", node_id="n1", timeout=2)
            await made.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(("last_role", "expected"), [("writer", "new"), ("follower", "stale")])
def test_read_from_isolated_writer_counts_only_without_another(last_role, expected):
    def names(role, text):
        headers = {"weft-role": role, "weft-coordinators": f"http://gone:1 {WRITER}"}
        return Response(status=200, headers=headers, body=answer({"names": [], "next": text}).body)

    http = ScriptedHttp(names("isolated", "stale"), Unreachable("down"), names(last_role, "new"))
    assert client(http, FakeClock()).list_names().next == expected
