"""The application: deeply nested JSON, the limit of concurrent requests, and authorization schemes."""

import asyncio

import pytest

from tests.api_client import ApiClient, FakeLender, running_coordinator
from weft.api.server import app
from weft.model.errors import TimedOut
from weft.model.stripes import STRIPE_BYTES
from weft.runtime.telemetry import REPEATED_MAX


async def test_deeply_nested_json_is_refused(client: ApiClient) -> None:
    for body in (b"[" * 100_000, b'{"name": ' + b"[" * 100_000 + b"]" * 100_000 + b"}"):
        answer = await client("POST", "/cluster", body)
        assert (answer.status_code, answer.json()["code"]) == (400, "MALFORMED_JSON")
    assert "bug" not in client.log.getvalue()


async def test_heartbeats_are_exempt_from_request_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app, "REQUESTS_MAX", 1)
    async with running_coordinator() as client:
        lender = FakeLender(client, "a")
        await client.create_cluster(lender)
        await client.ok("POST", "/regions", {"name": "r", "size_bytes": STRIPE_BYTES})
        waiting = asyncio.ensure_future(client.ok("GET", "/regions/r?wait_ms=30000"))
        await client.settle()
        refused = await client("GET", "/health")
        assert (refused.status_code, refused.json()["code"]) == (503, "UNAVAILABLE")
        await lender.report_extents()
        assert (await asyncio.wait_for(waiting, 5))["state"] == "ready"
        assert (await client("GET", "/health")).status_code == 200


@pytest.mark.parametrize("scheme", ["Bearer", "bearer", "BEARER"])
@pytest.mark.coordinator(tokens=("right",))
async def test_authorization_scheme_is_case_insensitive(client: ApiClient, scheme: str) -> None:
    assert (await client("GET", "/metrics", authorization=f"{scheme} right", accept="text/plain")).status_code == 200
    quoted = f'{scheme} "right"'
    assert (await client("GET", "/metrics", authorization=quoted, accept="text/plain")).status_code == 200
    for wrong in (f"{scheme} wrong", "Basic right", f"{scheme}right"):
        assert (await client("GET", "/metrics", authorization=wrong)).status_code == 401


@pytest.mark.coordinator(tokens=("right",))
async def test_refused_requests_do_not_fill_log(client: ApiClient) -> None:
    for _ in range(100):
        assert (await client("GET", "/nodes")).status_code == 401
    assert client.log.getvalue().count("refused because of its token") == REPEATED_MAX


async def test_timeouts_do_not_fill_log(client: ApiClient, monkeypatch: pytest.MonkeyPatch) -> None:
    async def time_out(*_: object) -> None:
        raise TimedOut("it took too long")

    monkeypatch.setattr(app._Application, "_answer", time_out)
    for _ in range(100):
        assert (await client("GET", "/health")).status_code == 504
    assert client.log.getvalue().count("it took too long") == REPEATED_MAX
