"""The table of items, with 2,000 arrays."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.waiting import wait_until
from tests.browser import BrowserPage
from tests.dashboard.pool import TOKEN, Pool, open_item, picture, read_status, rows, running_pool
from weft.client import Client

pytestmark = pytest.mark.process

NAMES = [f"experiment/layer-{number:04}" for number in range(2_000)]
PAGE_ROWS = 15
HOUR_MS = 3_600_000
HOLD_ANSWER = """
    const realFetch = window.fetch;
    window.fetch = async (url, options) => {
        if (!url.includes('layer-0001')) return realFetch(url, options);
        window.fetch = realFetch;
        const body = await (await realFetch(url, { headers: options.headers })).json();
        return { ok: true, json: () => new Promise((resolve) => { window.deliver = () => resolve(body); }) };
    };
"""
"""Keeps the answer to the search for layer-0001 from the page, until `deliver()`."""


@pytest.fixture(scope="module")
def pool() -> Iterator[Pool]:
    with running_pool() as made, Client(made.url, token=TOKEN) as client:
        made.start_lender("ada", 256 << 20)

        def plan(name: str) -> None:
            array = {"label": "float32", "shape": [16], "descr": "'<f4'"}
            client.plan_region(name=name, size_bytes=8192, replicas=1, array=array)

        with ThreadPoolExecutor(16) as threads:
            list(threads.map(plan, NAMES))
        wait_until(lambda: not client.list_items(search="planned", limit=1).matching)
        yield made


@pytest.fixture
def table(page: BrowserPage, pool: Pool) -> BrowserPage:
    page.open(pool.link())
    page.wait_for_text("#items-count", "2,000")
    return page


def enter(page: BrowserPage, field: str, value: str) -> None:
    element = f"document.getElementById('{field}')"
    page.evaluate(f"{element}.value = {json.dumps(value)}; {element}.dispatchEvent(new Event('input'))")


def wait_for_names(page: BrowserPage, names: list[str]) -> None:
    wait_until(lambda: list(rows(page, "item")) == names, describe_failure=lambda: page.text("#items"))


def test_one_search_finds_an_array_on_a_phone(table: BrowserPage, pool: Pool) -> None:
    picture(table, "many")
    table.resize(390, 844)
    assert table.evaluate("document.documentElement.scrollWidth") <= 390
    assert table.evaluate("document.documentElement.scrollHeight") <= 5 * 844
    picture(table, "many-phone")
    table.evaluate("document.getElementById('search').focus()")
    table.type("LAYER-1789")
    wait_for_names(table, [NAMES[1789]])
    assert table.text("#items-count") == "1 of 2,000 found"
    [item] = [one for one in read_status(pool.url)["items"] if one["name"] == NAMES[1789]]
    row = rows(table, "item")[item["name"]]
    assert [row[label][0] for label in ("Kind", "Condition", "Owner")] == ["array", item["condition"], item["owner"]]
    open_item(table, NAMES[1789])
    table.wait_for_text("#part-rows", "ada")
    assert table.evaluate("document.documentElement.scrollWidth") <= 390
    picture(table, "search-phone")


def test_pages_follow_the_order_and_the_search(table: BrowserPage) -> None:
    enter(table, "order", "name")
    table.click("#item-pages button:last-child")
    wait_for_names(table, NAMES[PAGE_ROWS : 2 * PAGE_ROWS])
    assert table.text("#item-pages span") == "16\N{EN DASH}30 of 2,000"
    table.click("#reverse")
    wait_for_names(table, NAMES[::-1][:PAGE_ROWS])
    # As if most items were deleted while a late page is shown.
    table.evaluate("itemPages.offset = 3000")
    wait_for_names(table, NAMES[4::-1])
    assert table.evaluate("document.querySelector('#item-pages button:last-child').disabled")


def test_late_answers_replace_no_newer_ones(table: BrowserPage) -> None:
    table.evaluate(HOLD_ANSWER)
    enter(table, "search", "layer-0001")
    table.wait_for("window.deliver !== undefined")
    enter(table, "search", "layer-0002")
    wait_for_names(table, [NAMES[2]])
    table.evaluate("deliver()")
    assert list(rows(table, "item")) == [NAMES[2]]


def test_failed_request_leaves_no_old_facts(table: BrowserPage) -> None:
    open_item(table, next(iter(rows(table, "item"))))
    table.wait_for_text("#part-rows", "healthy")
    with table.blocking("*/item*"):
        table.wait_for_text("#items-count.warn", "unknown")
        table.wait_for_text("#detail-verdict.warn", "unknown")
        assert table.text("#state") == "live"
        assert rows(table, "item") == rows(table, "part") == {}
        picture(table, "request-failed")
    with table.blocking("*/risks"):
        table.wait_for_text("#machine-rows .warn", "unknown")
    table.wait_for_text("#machine-rows", "loses data")
    table.wait_for_text("#item-rows", "healthy")
    table.wait_for_text("#part-rows", "healthy")


def test_last_use_is_as_exact_as_it_is_known(table: BrowserPage) -> None:
    words = {
        None: "unknown",
        0: "within the last hour",
        HOUR_MS - 1: "within the last hour",
        HOUR_MS: "1 hour ago",
        23 * HOUR_MS: "23 hours ago",
        72 * HOUR_MS: "3 days ago",
    }
    items = [{"holders": [], "idle_ms": idle_ms} for idle_ms in words] + [{"holders": ["ada:7"], "idle_ms": 0}]
    assert table.evaluate(f"{json.dumps(items)}.map(lastUse)") == [*words.values(), "in use"]
