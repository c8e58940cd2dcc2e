"""A lender is killed under a job and some arrays: what the dashboard, `weft top` and `weft status` show."""

import re
import shlex
import shutil
import sys
from contextlib import closing

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.browser import BrowserPage
from tests.dashboard.pool import picture
from tests.terminal import Terminal
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.client import Client
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.model.grant import http_token

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(shutil.which("tmux") is None, reason="no tmux here: apt-get install tmux"),
]

SECRET = "a-secret-of-the-tests-that-is-long-enough"
TOKEN = http_token(SECRET.encode())
WEFT = shlex.join([sys.executable, "-m", "weft.cli"])
HEADLINE = "machine bob is (unresponsive|offline), 2 regions unreachable, 1 job failed"
CAUSE = "its memory on bob was unreachable"


def shows(terminal: Terminal, pattern: str) -> None:
    """Wait until the screen matches. Only `\\A` anchors to its first line."""
    wait_until(
        lambda: re.search(pattern, "\n".join(terminal.lines), re.MULTILINE),
        describe_failure=lambda: "\n".join(terminal.lines),
    )


def check_page(page: BrowserPage) -> None:
    page.wait_for(f"/^{HEADLINE}$/.test(document.getElementById('state').textContent)")
    assert CAUSE in page.evaluate("document.getElementById('failed').innerText")
    assert "2 online" in page.evaluate("document.getElementById('nodes').innerText")
    top = "document.querySelector('{}').getBoundingClientRect().top"
    assert page.evaluate(f"{top.format('#item-rows')} < {top.format('#graphs')}")
    assert page.evaluate("getComputedStyle(document.getElementById('shown')).opacity") == "1"
    picture(page, "trouble")
    page.resize(390, 1800)
    assert page.evaluate(f"{top.format('#state')} < {top.format('#name')}")
    assert page.evaluate(
        "[...document.querySelectorAll('.scroll')].every((one) => one.scrollHeight <= one.clientHeight)"
    )
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page is wider than a phone"
    picture(page, "trouble-phone")
    assert page.log_entries == []


def test_every_view_begins_with_a_killed_lender(page: BrowserPage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")  # Reads through shared memory are not traffic.
    with Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew, {"ORCHESTRATORD_NODE_TIMEOUT_MS": "9000"})
        nodes = {name: start_node(crew, name, url, 64 << 20) for name in ("ada", "bob", "cyd")}
        settings = {COORDINATOR: url, "WEFT_SECRET": SECRET}
        with (
            weft.connect(url, secret=SECRET) as cluster,
            Client(url, token=TOKEN) as client,
            closing(Terminal(f"{WEFT} top; echo exited with $?; sleep 60", **settings)) as top,
        ):
            x = cluster.array("features-of-the-experiment-with-a-long-name", (1 << 18, 8), "f4")
            cluster.share("sales", np.ones(1 << 20))
            client.plan_region(name="run/sort/1", size_bytes=8 << 20, temporary=True)
            client.show_region("run/sort/1", wait_ms=10_000)
            job = client.open_attachment("run/sort/1", mode="exclusive", holder="ada:7").attachment_id
            client.tell_faults("run/sort/1", job, job={"name": "run/sort", "command": "sort big.txt"})
            page.resize(1100, 1300)
            page.open(f"{url}/ui#token={TOKEN}")
            page.wait_for("document.getElementById('state').textContent === 'live'")

            busy = re.compile(r"features-of.*… +healthy +8\.0 MiB +- +- +[\d.]+ [KMG]iB/s *")
            wait_until(lambda: x[:9_000].size and any(map(busy.fullmatch, top.lines)))
            shows(top, r"^sales float64\[1048576\] ")
            shows(top, r"region published sales")
            assert "machines online" in top.lines[0]

            # The job ends before the coordinator suspects the lender.
            nodes["bob"].child.kill()
            wait_until(lambda: next(one for one in cluster.describe().members if one.node_id == "bob").last_beat_ms_ago)
            client.close_attachment("run/sort/1", job)
            shows(top, rf"\Atrouble: {HEADLINE}\njob failed at [\d:]+, {CAUSE}: sort big.txt")
            with closing(Terminal(f"{WEFT} status; sleep 60", **settings)) as status:
                shows(status, rf"\Atrouble: {HEADLINE}$(.*\n)*.*bob +│ (suspect|offline)(.*\n)*.*{CAUSE}")
            check_page(page)
            assert {region.state for region in cluster.regions()} - {"deleting"} == {"unreachable"}
            top.press("q")
            shows(top, "exited with 0")
