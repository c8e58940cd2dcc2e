"""A tab recovers from any wrong token without a reload."""

from collections.abc import Iterator

import pytest

from tests.browser import BrowserPage
from tests.dashboard.pool import TOKEN, Pool, picture, running_pool, wait_for_agreement

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def pool() -> Iterator[Pool]:
    with running_pool("ada") as made, made.connect() as cluster:
        cluster.array("features", (1000, 8), "f4")
        yield made


def test_right_link_works_after_a_wrong_token(page: BrowserPage, pool: Pool) -> None:
    page.open(f"{pool.url}/ui#token=wrong")
    page.wait_for_text("#why", "does not accept this token")
    picture(page, "wrong-token")
    page.evaluate("window.isFirstLoad = true")
    page.open(pool.link())
    assert wait_for_agreement(page, pool.url)["items"].keys() == {"features"}
    assert page.evaluate("[window.isFirstLoad, location.hash]") == [True, ""]
    assert page.text("#ask") == ""
    picture(page, "right-link")


def test_token_that_stops_being_accepted_ends_the_live_view(page: BrowserPage, pool: Pool) -> None:
    page.open(pool.link())
    page.wait_for_text("#item-rows", "features")
    # As after a rotation: the stream stays open, and new requests are refused.
    page.evaluate("token = 'retired'")
    page.wait_for_text("#why", "does not accept this token")
    assert (page.text("#state"), page.text("#shown")) == ("token required", "")
    page.open(pool.link())
    page.wait_for_text("#item-rows", "features")


@pytest.mark.parametrize(
    ("token", "cause"),
    [(f"{TOKEN[:8]}…", "an ellipsis"), (f"“{TOKEN}”", "a curly quote"), ("a b", "a space"), ("a\u200bb", "U+200B")],
    ids=["ellipsis", "quotes", "space", "invisible"],
)
def test_token_that_no_header_can_have_is_explained(page: BrowserPage, pool: Pool, token: str, cause: str) -> None:
    page.open(f"{pool.url}/ui#token={token}")
    page.wait_for_text("#why", cause)
    page.leave()
    page.open(f"{pool.url}/ui")
    page.wait_for_text("#why", "requires a token")
    page.type(f"{token}\n")
    page.wait_for_text("#why", cause)
    picture(page, "bad-character")
    page.type(f"{TOKEN}\n")
    page.wait_for_text("#state", "live")


def test_page_works_with_a_trailing_slash(page: BrowserPage, pool: Pool) -> None:
    page.open(f"{pool.url}/ui/#token={TOKEN}")
    page.wait_for_text("#item-rows", "features")
    assert page.evaluate("document.querySelector('header a').href") == f"{pool.url}/docs"
