"""The page at /docs, and its example requests."""

import json
import shlex
from html import unescape

import msgspec
import pytest

from tests.api_client import ApiClient
from weft.api.routes import ROUTES, Route
from weft.api.server.example_requests import example_body, example_command, example_path


@pytest.mark.parametrize("route", [one for one in ROUTES if one.body], ids=lambda route: route.operation)
def test_example_command_has_a_body_of_its_routes_type(route: Route) -> None:
    *_, flag, body = shlex.split(example_command(route))
    assert flag == "-d"
    msgspec.json.decode(body, type=route.body)


async def test_page_has_an_example_for_each_route(client: ApiClient) -> None:
    page = unescape((await client("GET", "/docs")).text)
    assert [route.operation for route in ROUTES if example_command(route) not in page] == []
    assert "$ref" not in page


async def test_coordinator_finds_no_example_malformed(client: ApiClient) -> None:
    malformed = {"ROUTE_NOT_FOUND", "METHOD_NOT_ALLOWED", "MALFORMED_JSON", "INVALID_FIELD", "INVALID_PARAMS"}
    refused = {}
    for route in ROUTES:
        if route.media is None:
            body = json.loads(json.dumps(example_body(route)).replace("$URL", "http://127.0.0.1:8080"))
            answer = await client(route.method, example_path(route), body)
            if answer.status_code >= 400 and answer.json().get("code") in malformed:
                refused[example_command(route)] = answer.text
    assert not refused, "\n".join(f"{command}\n{text}" for command, text in refused.items())
