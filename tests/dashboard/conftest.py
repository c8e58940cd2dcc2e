"""One browser for all tests of the dashboard."""

from collections.abc import Iterator

import pytest

from tests.browser import BrowserPage, open_browser


@pytest.fixture(scope="package")
def browser() -> Iterator[BrowserPage]:
    with open_browser() as made:
        yield made


@pytest.fixture
def page(browser: BrowserPage) -> Iterator[BrowserPage]:
    """An empty tab of a desktop's size. No script may throw in it."""
    browser.resize(1100, 1000)
    yield browser
    exceptions = [entry for entry in browser.log_entries if "exceptionId" in entry]
    browser.leave()
    assert exceptions == []
