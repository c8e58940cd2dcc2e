"""Properties of every route, checked for each entry of the route table."""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.api_client import ApiClient, node_body, running_coordinator
from weft import __version__
from weft.api.errors import STATUS, Family, envelope, status_of, status_of_class
from weft.api.openapi import describe
from weft.api.routes import ROUTES, Route
from weft.api.server.request import read_body
from weft.coordinator.writer.follower_requests import FROM_STATE
from weft.model.errors import LenderSilent, NodeNotFound, TimedOut, Unavailable, WeftError
from weft.model.patterns import words_for
from weft.runtime import telemetry

GOLDEN = Path(__file__).parent / "openapi.json"
WITH_BODY = [route for route in ROUTES if route.body is not None]
WITH_FIELDS = [route for route in WITH_BODY if msgspec.inspect.type_info(route.body).fields]  # type: ignore[attr-defined]
REPORTS = {
    "beat",
    "report_disk_job",
    "tell_faults",
    "tell_refusals",
    "report_coordinator_engines",
    "report_keyring",
    "report_uploads",
}
STRICT = [route for route in WITH_BODY if route.family is Family.WEFT and route.operation not in REPORTS]

FINITE = [route for route in ROUTES if route.operation != "watch_events"]  # A stream has separate tests.
KEYS = {
    Family.CLUSTER: {"detail", "code"},
    Family.POOLS: {"success", "message", "code"},
    Family.STORAGE: {"error", "code", "fields", "temporary"},
    Family.DA: {"success", "error", "code"},
    Family.WEFT: {"error", "code", "fields", "temporary"},
}


def path(route: Route) -> str:
    """Return a well-formed path of this route."""
    known = {"attachment_id": "a" + "0" * 16, "gpa": "0x0"}
    return re.sub(r"\{(\w+)\}", lambda found: known.get(found[1], "x"), route.path)


def check_envelope(route: Route, body: dict[str, Any], code: str) -> None:
    extra = {"fields"} if code in ("MISSING_TOKEN", "BAD_TOKEN") else set()
    assert set(body) - {"node_id"} == KEYS[route.family] | extra
    assert ("node_id" in body) is (route.family is Family.POOLS) or route.family is Family.STORAGE
    assert body["code"] == (code if route.family is not Family.POOLS or code != "INVALID_FIELD" else "INVALID_PARAMS")


async def check_each(
    routes: Sequence[Route], check: Callable[[ApiClient, Route], Awaitable[None]], **settings: Any
) -> None:
    """Check one route after the other on the same coordinator, and name the route in a failure."""
    async with running_coordinator(**settings) as client:
        for route in routes:
            try:
                await check(client, route)
            except BaseException as error:
                error.add_note(f"at {route.method} {route.path} ({route.operation})")
                raise


async def check_where_served(routes: Sequence[Route], check: Callable[[ApiClient, Route], Awaitable[None]]) -> None:
    """Check routes of the cloud profile on a coordinator with that profile, and the others on one without."""
    await check_each([route for route in routes if not route.cloud_only], check, home=True)
    await check_each([route for route in routes if route.cloud_only], check, home=False)


async def test_every_answer_has_position_and_request_id() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        answer = await client(route.method, path(route), b"{}" if route.body else None, weft_request_id="mine-1")
        assert answer.headers["weft-position"] == str(client.coordinator.writer.state.marks.position)
        assert answer.headers["weft-request-id"] == "mine-1"
        minted = await client(route.method, path(route), b"{}" if route.body else None)
        assert minted.headers["weft-request-id"] not in ("", "mine-1")

    await check_each(FINITE, check)


async def test_malformed_json_is_refused() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        for body in (b"{", b"nonsense", b'{"a": 1,}', b"\xff\xfe", b'{"a"'):
            answer = await client(route.method, path(route), body)
            assert answer.status_code == 400
            check_envelope(route, answer.json(), "MALFORMED_JSON")

    await check_where_served(WITH_BODY, check)


async def test_json_of_wrong_type_is_invalid_field() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        has_required = any(field.required for field in msgspec.structs.fields(route.body))
        for body in (b"[]", b"null", b'"text"', b"7", *([b"{}"] if has_required else [])):
            answer = await client(route.method, path(route), body)
            assert answer.status_code == (400 if route.family is Family.POOLS else 422)
            check_envelope(route, answer.json(), "INVALID_FIELD")

    await check_where_served(WITH_FIELDS, check)


async def test_too_large_body_is_refused() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        answer = await client(route.method, path(route), b" " * (route.body_bytes_max + 1))
        assert answer.status_code == 413
        check_envelope(route, answer.json(), "BODY_TOO_LARGE")

    await check_where_served(WITH_BODY, check)


async def test_wefts_own_commands_refuse_unknown_fields() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        answer = await client(route.method, path(route), {"colour": "blue"})
        assert answer.status_code == 422
        assert "colour" in answer.json()["error"]

    await check_each(STRICT, check)


async def test_reports_ignore_unknown_fields() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        answer = await client(route.method, path(route), {"colour": "blue"})
        assert "colour" not in answer.text

    reports = [route for route in WITH_BODY if route.operation in REPORTS]
    assert len(reports) == len(REPORTS)
    await check_each(reports, check)


async def test_route_requires_token_if_configured() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        body = b"{}" if route.body else None
        for header in ({}, {"authorization": "Bearer wrong"}, {"authorization": "Basic right"}):
            answer = await client(route.method, path(route), body, x_correlation_id="mine", **header)
            assert answer.headers["x-correlation-id"] == "mine"
            assert (answer.status_code == 401) is not route.open_to_all
        if not route.open_to_all:
            check_envelope(route, answer.json(), "MISSING_TOKEN")
            assert answer.json()["fields"]["number"] == 40101
            assert answer.headers["www-authenticate"] == "Bearer"
        for token in ("right", "old"):
            accepted = await client(route.method, path(route), body, authorization=f"Bearer {token}")
            assert accepted.status_code != 401

    await check_each(FINITE, check, tokens=("right", "old"))


async def test_no_answer_or_log_line_shows_a_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(telemetry, "REPEATED_MAX", 1_000_000)
    right, wrong = "right-" + "x" * 40, "wrong-" + "y" * 40

    async def check(client: ApiClient, route: Route) -> None:
        logged_before = len(client.log.getvalue())
        for token in (right, wrong):
            for body in (b"{}", b"{" + token.encode(), json.dumps({"token": 1}).encode()):
                answer = await client(route.method, path(route), body, authorization=f"Bearer {token}")
                shown = answer.text + str(answer.headers)
                assert right not in shown
                assert wrong not in shown
        logged = client.log.getvalue()[logged_before:]
        assert right not in logged
        assert wrong not in logged
        assert route.open_to_all or "token:" in logged

    await check_each(FINITE, check, tokens=(right,))


async def test_unsupported_method_is_refused_with_allowed_ones() -> None:
    async def check(client: ApiClient, route: Route) -> None:
        answer = await client("PATCH", path(route))
        assert (answer.status_code, answer.json()["code"]) == (405, "METHOD_NOT_ALLOWED")
        assert route.method in answer.headers["allow"]
        families = {other.family for other in ROUTES if other.path == route.path}
        family = route.family if len(families) == 1 else Family.WEFT
        assert set(answer.json()) - {"node_id"} == KEYS[family], "in the format of the routes with this path"

    await check_each(ROUTES, check)


@pytest.mark.parametrize(
    ("target", "family"),
    [("/v2/nothing", Family.POOLS), ("/v2", Family.POOLS), ("/v2x", Family.WEFT), ("/nothing/v2", Family.WEFT)],
)
async def test_unknown_v2_path_has_v2_error_format(client: ApiClient, target: str, family: Family) -> None:
    answer = await client("GET", target)
    assert (answer.status_code, answer.json()["code"]) == (404, "ROUTE_NOT_FOUND")
    assert set(answer.json()) - {"node_id"} == KEYS[family]


@pytest.mark.parametrize("wrong", ["/nope", "/cluster/", "/nodes/a/b/c", "/regions/a/attachments"])
async def test_unknown_path_is_not_found(client: ApiClient, wrong: str) -> None:
    answer = await client("GET", wrong)
    assert answer.json()["code"] in ("ROUTE_NOT_FOUND", "METHOD_NOT_ALLOWED")


@pytest.mark.parametrize("wrong", ["", "a b", "x" * 129, "a~b"])
async def test_invalid_request_id_is_refused(client: ApiClient, wrong: str) -> None:
    answer = await client("GET", "/health", weft_request_id=wrong)
    assert (answer.status_code, answer.json()["code"]) == (422, "INVALID_FIELD")


@pytest.mark.parametrize("name", ["a b", "a%2F", "%00", "x" * 300, "ü"])
async def test_invalid_id_in_path_is_refused(client: ApiClient, name: str) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0)]})
    for wrong in (f"/nodes/{name}/endpoint", f"/regions/{name}"):
        assert (await client("GET", wrong)).status_code in (404, 422)
        assert (await client("GET", wrong)).json()["code"] in ("INVALID_FIELD", "ROUTE_NOT_FOUND")


@pytest.mark.parametrize("query", ["wait_ms=-1", "wait_ms=30001", "wait_ms=soon", "patience=1"])
async def test_invalid_query_is_refused(client: ApiClient, query: str) -> None:
    answer = await client("GET", f"/regions/r?{query}")
    assert (answer.status_code, answer.json()["code"]) == (422, "INVALID_FIELD")


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({**node_body(0), "cpu_count": -1}, "cpu_count"),
        ({**node_body(0), "memory_mb": 2**53}, "memory_mb"),
        ({**node_body(0), "memory_mb": 10**30}, "memory_mb"),
        ({**node_body(0), "memory_mb": 1.5}, "memory_mb"),
        ({**node_body(0), "status": "asleep"}, "status"),
        ({**node_body(0), "node_id": -1}, "node_id"),
        ({**node_body(0), "node_id": 2**63}, "node_id"),
        ({**node_body(0), "node_id": "a b"}, "node_id"),
        ({**node_body(0), "node_id": None}, "node_id"),
        ({**node_body(0), "hostname": "h" * 300}, "hostname"),
        ({**node_body(0), "lend_bytes": -1}, "lend_bytes"),
    ],
)
async def test_invalid_field_is_named(client: ApiClient, body: dict[str, Any], field: str) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    answer = await client("POST", "/nodes", body)
    assert (answer.status_code, answer.json()["code"]) == (422, "INVALID_FIELD")
    assert answer.json()["detail"].startswith(f"{field}:")
    nested = await client("POST", "/cluster", {"name": "c", "nodes": [node_body(1), body]})
    assert f"nodes[...].{field}" in nested.json()["detail"] or f"nodes[1].{field}" in nested.json()["detail"]


async def test_lone_surrogate_is_malformed_json(client: ApiClient) -> None:
    answer = await client("POST", "/cluster", b'{"name": "\\ud800"}')
    assert answer.status_code == 400


async def test_head_is_answered_like_get(client: ApiClient) -> None:
    assert (await client("HEAD", "/health")).status_code == 200


async def test_openapi_describes_every_route_and_status(client: ApiClient) -> None:
    document = await client.ok("GET", "/openapi.json")
    assert document == json.loads(json.dumps(describe(ROUTES, __version__)))
    for route in ROUTES:
        responses = document["paths"][route.path][route.method.lower()]["responses"]
        expected = {str(status_of_class(kind, route.family)) for kind in route.outcomes}
        assert set(responses) == {str(route.status), *expected}
    named = set(re.findall(r'"#/components/schemas/(\w+)"', json.dumps(document)))
    assert named <= set(document["components"]["schemas"])


def test_routes_that_a_follower_refuses_document_503() -> None:
    statuses = {route.operation: {status_of_class(kind, route.family) for kind in route.outcomes} for route in ROUTES}
    assert [name for name, found in statuses.items() if name not in FROM_STATE and 503 not in found] == []


def lines_of(document: Any) -> str:
    """The document with one line for each route and each schema, so that a difference names what has changed."""
    parts = {name: part for name, part in document.items() if name not in ("paths", "components")}
    for path, operations in document["paths"].items():
        parts |= {f"{method.upper()} {path}": operation for method, operation in operations.items()}
    for kind, components in document["components"].items():
        parts |= {f"{kind}/{name}": component for name, component in components.items()}
    lines = (f"{json.dumps(name)}: {json.dumps(parts[name], sort_keys=True)}" for name in sorted(parts))
    return "{\n" + ",\n".join(lines) + "\n}\n"


def test_openapi_document_is_pinned(request: pytest.FixtureRequest) -> None:
    described = lines_of(describe(ROUTES, "pinned"))
    if request.config.getoption("--rewrite"):
        GOLDEN.write_text(described)
    assert described == GOLDEN.read_text(), "run pytest with --rewrite, and justify the difference"


async def test_endless_body_times_out() -> None:
    async def never_receive() -> Any:
        await asyncio.Event().wait()

    with pytest.raises(TimedOut):
        await read_body(never_receive, 10, 1)


async def test_static_pages_need_no_token_and_show_no_state() -> None:
    async with running_coordinator(tokens=("right",)) as client:
        pages = {page: (await client("GET", page)).content for page in ("/", "/ui", "/docs", "/openapi.json")}
        assert pages["/"] == pages["/ui"]
        await client.ok("POST", "/cluster", {"name": "private"}, authorization="Bearer right")
        for page, content in pages.items():
            answer = await client("GET", page, authorization="Bearer right")
            assert (answer.status_code, answer.content) == (200, content)


async def test_documentation_page_loads_nothing_external(client: ApiClient) -> None:
    answer = await client("GET", "/docs")
    assert answer.headers["content-type"].startswith("text/html")
    assert re.findall(r"(?:src|href)=\"?(\S+?)[\">]", answer.text) == ["/openapi.json"]
    assert "//" not in re.sub(r"</?\w+>", "", answer.text)


def test_new_error_class_inherits_status() -> None:
    class Newcomer(NodeNotFound):
        code = "NEWCOMER"

    assert status_of(Newcomer("who?")) == 404
    assert STATUS[WeftError] == 500


def test_error_formats_are_pinned() -> None:
    error = LenderSilent("a is silent", nodes=["a"])
    assert envelope(error, Family.CLUSTER) == {"detail": "a is silent", "code": "LENDER_SILENT"}
    assert envelope(error, Family.WEFT) == {
        "error": "a is silent",
        "code": "LENDER_SILENT",
        "fields": {"nodes": ["a"]},
        "temporary": True,
    }
    assert status_of(Unavailable("x")) == 503


async def test_internal_error_hides_details_but_logs_them(client: ApiClient, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_: object) -> None:
        raise RuntimeError("a secret detail")

    monkeypatch.setattr(client.coordinator._beats, "silence_ms", broken)
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0)]})
    answer = await client("GET", "/cluster", weft_request_id="find-me")
    assert (answer.status_code, answer.json()["code"]) == (500, "INTERNAL")
    assert "secret detail" not in answer.text
    assert "secret detail" in client.log.getvalue()
    assert "find-me" in client.log.getvalue()


@pytest.mark.parametrize(
    ("target", "body", "field", "message"),
    [
        ("/register", {"id": "a"}, "zone", "zone: this field is required"),
        ("/cluster", {"name": "c", "nodes": [{"node_id": 0}]}, "nodes[0].hostname", "this field is required"),
        ("/regions", {"name": "r", "size_bytes": 1, "colour": "blue"}, "colour", "colour: there is no such field here"),
        (
            "/register",
            {"id": "a b", "zone": "z", "addr": "h:1"},
            "id",
            "id: Expected 1 to 256 letters, digits, dots, dashes or underscores",
        ),
        (
            "/register",
            {"id": "a", "zone": "z", "addr": "h"},
            "addr",
            "addr: Expected host:port, with an IPv6 host in brackets",
        ),
    ],
)
async def test_error_names_field_and_expected_value(
    client: ApiClient, target: str, body: dict[str, Any], field: str, message: str
) -> None:
    answer = (await client("POST", target, body)).json()
    assert message in answer.get("error", answer.get("detail"))
    assert "fields" not in answer or answer["fields"]["field"] == field
    assert "fields" in answer or field in answer["detail"]


def test_every_pattern_has_readable_description() -> None:
    def patterns(part: Any) -> set[str]:
        if isinstance(part, dict):
            own = {part["pattern"]} if isinstance(part.get("pattern"), str) else set()
            return own.union(*(patterns(one) for one in part.values()))
        return set().union(*(patterns(one) for one in part)) if isinstance(part, list) else set()

    found = patterns(describe(ROUTES, "any"))
    assert len(found) > 5
    assert {pattern for pattern in found if words_for(repr(pattern)) is None} == set()
