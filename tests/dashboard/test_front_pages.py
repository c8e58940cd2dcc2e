"""`/` and `/docs` in a browser that has no token."""

import pytest

from tests.browser import open_browser
from tests.dashboard.test_page import picture
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS

pytestmark = pytest.mark.process


def test_root_asks_for_a_token_and_links_to_the_open_api_page() -> None:
    with Crew({"WEFT_TOKENS": "right"}, without=OWN_SETTINGS) as crew, open_browser() as page:
        url = start_coordinator(crew)
        page.open(url)
        page.wait_for("!document.getElementById('ask').hidden")
        picture(page, "root")
        page.open(page.evaluate("document.querySelector('header a').href"))
        page.wait_for("document.body?.innerText.includes('/v2/placements')")
        picture(page, "docs")
