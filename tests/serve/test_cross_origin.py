"""Requests that web pages of other sites send to a server without tokens."""

import pytest

from tests.api_client import running_coordinator
from weft.api.server import CrossOriginGuard
from weft.config import own_names
from weft.model.errors import CrossOrigin, UnsupportedMedia

GUARD = CrossOriginGuard(own_names("weft.example"))
JSON = "application/json"


def check(method: str, **headers: str) -> None:
    GUARD.check(method, [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()])


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "http://evil.example", "content_type": JSON},
        {"origin": "null"},
        {"origin": "http://127.0.0.1:3000", "sec_fetch_site": "same-site"},
        {"sec_fetch_site": "cross-site"},
        {"host": "evil.example:8080", "origin": "http://evil.example:8080", "sec_fetch_site": "same-origin"},
    ],
)
def test_request_of_foreign_page_is_refused(headers: dict[str, str]) -> None:
    with pytest.raises(CrossOrigin):
        check("POST", **{"host": "127.0.0.1:8080", **headers})


@pytest.mark.parametrize(
    "headers",
    [
        {"content_type": "text/plain"},
        {"content_type": "multipart/form-data; boundary=x"},
        {"content_type": "application/x-www-form-urlencoded", "origin": "http://127.0.0.1:8080"},
    ],
)
def test_body_of_form_is_refused(headers: dict[str, str]) -> None:
    with pytest.raises(UnsupportedMedia):
        check("POST", host="127.0.0.1:8080", **headers)


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"content_type": "application/json; charset=utf-8"},
        {"content_type": "application/x-www-form-urlencoded"},  # curl -d
        {"origin": "http://127.0.0.1:8080"},
        {"origin": "https://weft.example", "sec_fetch_site": "same-origin"},  # a proxy that sets Host
    ],
)
def test_own_pages_and_programs_are_accepted(headers: dict[str, str]) -> None:
    check("POST", **{"host": "127.0.0.1:8080", **headers})


@pytest.mark.parametrize(
    "host", ["localhost", "LOCALHOST:80", "a.localhost:1", "[::1]:8080", "10.0.0.1", "Weft.Example."]
)
def test_own_names_are_accepted(host: str) -> None:
    check("GET", host=host)


def test_link_to_own_page_may_be_followed() -> None:
    check("GET", host="127.0.0.1:8080", sec_fetch_site="cross-site")


async def test_token_makes_origin_irrelevant() -> None:
    page = {"origin": "http://page.example", "content_type": "text/plain"}
    async with running_coordinator(tokens=("right",)) as client:
        assert (await client("POST", "/nodes/a/drain", authorization="Bearer right", **page)).status_code == 404
    async with running_coordinator() as client:
        refused = await client("POST", "/nodes/a/drain", **page)
        assert (refused.status_code, refused.json()["code"]) == (403, "CROSS_ORIGIN")
