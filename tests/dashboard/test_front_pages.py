"""`/` and `/docs` in a browser that has no token."""

import pytest

from tests.browser import BrowserPage
from tests.dashboard.pool import picture
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS

pytestmark = pytest.mark.process


def test_root_asks_for_a_token_and_links_to_the_open_api_page(page: BrowserPage) -> None:
    with Crew({"WEFT_TOKENS": "right"}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        page.open(url)
        page.wait_for("!document.getElementById('ask').hidden")
        picture(page, "root")
        page.open(page.evaluate("document.querySelector('header a').href"))
        page.wait_for("document.body?.innerText.includes('/v2/placements')")
        page.click(".route summary")
        assert page.text(".route pre").startswith("curl ")
        picture(page, "docs")
        page.resize(390, 844)
        page.evaluate("for (const one of document.querySelectorAll('details')) one.open = true")
        assert page.evaluate("document.documentElement.scrollWidth") <= 390
