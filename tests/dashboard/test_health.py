"""The page shows the coordinator's judgement of data and machines, and no other, while these change."""

import numpy as np
import pytest

from harness.waiting import wait_until
from tests.browser import BrowserPage
from tests.dashboard.pool import (
    SECRET,
    open_item,
    open_machine,
    picture,
    read_status,
    rows,
    running_pool,
    wait_for_agreement,
)
from tests.process.conftest import run_command

pytestmark = pytest.mark.process

RECORD_CONDITIONS = """
    window.conditions = new Set();
    new MutationObserver(() => {
        const shown = document.querySelectorAll('#item-rows [data-label=Condition] span, #detail-verdict');
        for (const one of shown) conditions.add(one.textContent.split(':')[0]);
    }).observe(document.body, { subtree: true, childList: true });
"""


def wait_for_condition(page: BrowserPage, name: str, condition: str) -> None:
    page.wait_for_text(f'#item-rows tr[data-key$=" {name}"] [data-label=Condition] span', condition)


def test_open_panels_follow_what_a_failure_would_lose(page: BrowserPage) -> None:
    with running_pool("ada") as pool, pool.connect() as cluster:
        page.open(pool.link())
        open_machine(page, "ada")
        page.wait_for_text("#detail-text", "It is online")
        assert wait_for_agreement(page, pool.url)["risks"] == {"ada": "loses nothing"}
        harmless = page.text("#detail-verdict")

        cluster.put(b"the only copy", replicas=1, name="thesis.pdf")
        page.wait_for_text("#risk-rows", "object")
        assert wait_for_agreement(page, pool.url)["risks"] == {"ada": "loses data"}
        assert page.text("#detail-verdict.warn") == read_status(pool.url)["risks"][0]["summary"] != harmless
        picture(page, "only-copy")

        cluster.array("guest/list", (1000, 8), "f4", replicas=1)
        cluster.share("sales", np.ones(100), replicas=1)
        wait_until(lambda: {"guest/list", "sales"} <= rows(page, "risk").keys())
        items = wait_for_agreement(page, pool.url)["items"]
        assert {name: facts[0] for name, facts in items.items()} == {"guest/list": "array", "sales": "value"}
        picture(page, "panel-changed")

        open_item(page, "guest/list")
        page.wait_for_text("#part-rows", "ada")
        cluster.delete("guest/list")
        page.wait_for_text("#detail-verdict", "It no longer exists.")
        assert page.text("#parts") == page.text("#detail-text") == ""
        assert wait_for_agreement(page, pool.url)["items"].keys() == {"sales"}
        picture(page, "panel-gone")

        pool.start_lender("bob")
        open_machine(page, "bob")
        page.wait_for_text("#detail-text", "It is online")
        pool.lenders["bob"].end()
        run_command(pool.url, SECRET, "node", "remove", "bob")
        page.wait_for_text("#detail-verdict", "It is no longer in the cluster.")


def test_lender_fails_and_coordinator_restarts(page: BrowserPage) -> None:
    with running_pool("bob") as pool, pool.connect() as cluster:
        cluster.array("single", data=np.ones(1000), replicas=1)
        pool.start_lender("ada")
        cluster.array("double", data=np.ones(1000), replicas=2)
        page.open(pool.link())
        open_item(page, "double")
        page.wait_for_text("#detail-verdict.good", "healthy")
        assert wait_for_agreement(page, pool.url)["state"] == "live"
        picture(page, "healthy")

        pool.lenders["bob"].kill()
        page.wait_for_text("#detail-verdict.warn", "degraded")
        page.wait_for_text("#part-rows", "bob (unreachable)")
        items = wait_for_agreement(page, pool.url)["items"]
        assert (items["double"][1], items["single"][1]) == ("degraded", "unreachable")
        picture(page, "degraded")

        page.evaluate(RECORD_CONDITIONS)
        pool.coordinator.kill()
        page.wait_for_text("#state.bad", "not responding")
        assert rows(page, "item") == rows(page, "part") == {}
        assert {row["If it fails"][0] for row in rows(page, "machine").values()} == {"unknown"}
        picture(page, "coordinator-down")
        pool.start_coordinator()
        page.wait_for_text("#item-rows", "single")
        assert page.text("#state.good") == ""
        picture(page, "coordinator-restarted")
        wait_for_agreement(page, pool.url)
        wait_for_condition(page, "single", "unreachable")
        wait_for_condition(page, "double", "degraded")
        seen = page.evaluate("[...conditions]")
        assert "unreachable" in seen
        assert "healthy" not in seen

        open_item(page, "single")
        pool.start_lender("bob")
        page.wait_for_text("#detail-verdict.bad", "lost")
        assert [row["Stored on"][0] for row in rows(page, "part").values()] == ["no machine"]
        assert wait_for_agreement(page, pool.url)["items"]["single"][1] == "lost"
        picture(page, "damaged")
        page.resize(390, 844, dark=True)
        assert page.evaluate("document.documentElement.scrollWidth") <= 390
        picture(page, "damaged-phone")
