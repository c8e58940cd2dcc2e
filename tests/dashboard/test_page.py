"""The page at /ui in a real browser, with a real coordinator."""

import re

import httpx
import pytest

import weft
from harness.journal_servers import NatsServer
from harness.ports import free_port
from tests.browser import BrowserPage
from tests.dashboard.pool import open_item, picture, rows
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.client import Client
from weft.config.cluster_variables import OWN_SETTINGS
from weft.coordinator.dashboard import PAGE
from weft.model.grant import http_token

pytestmark = pytest.mark.process

TOKEN = "a token of the tests that is long enough".replace(" ", "-")
MARKUP = "<img src=x onerror=alert(1)><b>bold</b>"
JOB = "run/ada-7-0123abcd"
ROWS = "document.querySelectorAll('#machine-rows tr').length"


def send_heartbeat(http: httpx.Client, node_id: str, reads: int) -> None:
    """Send a node's heartbeat with the count of reads that it served."""
    seen = {
        "lend_bytes": 4 << 30,
        "counters": {"reads": reads, "read_bytes": reads << 12},
        "stats": {"cpu_free": 0.25, "ram_free_mb": 2048.0, "io_pressure": 0.1},
    }
    body = {"incarnation": "00000000000000aa", "generation": 0, "observations": seen}
    assert http.post(f"/nodes/{node_id}/beat", json=body).status_code == 200


def test_page_is_small_and_loads_nothing_else() -> None:
    assert len(PAGE) < 100 << 10
    assert not re.findall(rb"https?://", PAGE), "the page has a link to another site"
    assert b"innerHTML" not in PAGE


def test_page_follows_cluster(page: BrowserPage) -> None:
    with Crew({"LLORCH_API_TOKEN": TOKEN}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        page.resize(1100, 1000)
        assert httpx.get(f"{url}/overview").status_code == 401
        page.open(f"{url}/ui")
        page.wait_for("!document.getElementById('ask').hidden")
        picture(page, "token")
        page.type("wrong\n")
        page.wait_for("document.getElementById('why').textContent.includes('does not accept')")
        page.type(f"{TOKEN}\n")
        page.wait_for("document.getElementById('state').textContent === 'live'")
        page.wait_for("document.getElementById('machines-count').textContent.includes('weft up')")
        picture(page, "empty")

        with httpx.Client(base_url=url, headers={"Authorization": f"Bearer {TOKEN}"}) as http:
            nodes = [
                {"node_id": name, "hostname": name, "ip_address": address, "cpu_count": 4, "memory_mb": 8192}
                | {"lend_bytes": 4 << 30, "status": "active"}
                for name, address in (("ada", "10.0.0.1"), ("bob", MARKUP), ("cyd", "10.0.0.3"))
            ]
            assert http.post("/cluster", json={"name": MARKUP, "nodes": nodes}).status_code == 201
            for reads in (0, 5_000):
                for node in nodes:
                    send_heartbeat(http, str(node["node_id"]), reads)
            assert (
                http.post("/regions", json={"name": "scratch", "size_bytes": 1 << 30, "replicas": 1}).status_code == 201
            )
            page.wait_for(f"{ROWS} === 3")
            page.wait_for("document.querySelectorAll('#item-rows tr').length === 1")
            assert page.evaluate("document.getElementById('name').textContent") == MARKUP
            assert page.evaluate("document.querySelectorAll('img, b').length") == 0, "a name was interpreted as markup"
            assert page.evaluate("document.querySelector('#log li').textContent").endswith("region planned scratch")
            page.wait_for("document.getElementById('machine-rows').textContent.includes('CPU 75%')")
            assert rows(page, "machine")["ada"]["Lent"][0] == "342 MiB of 4.0 GiB used, 3.7 GiB free"
            assert "2.0 GiB" not in page.text("#machines"), "the host's RAM is not the pool's"
            picture(page, "live")

            page.evaluate("document.querySelector('#item-rows button').click()")
            page.wait_for("document.querySelectorAll('#part-rows tr').length === 3")
            assert page.evaluate("document.getElementById('detail-log').textContent").endswith("region planned scratch")
            picture(page, "region")
            page.evaluate("document.querySelector('#machine-rows button').click()")
            page.wait_for("document.getElementById('detail-text').textContent.includes('stores 342 MiB')")
            page.evaluate("document.getElementById('close').click()")

            # With the keyboard alone: focus the search field and use it.
            page.evaluate("document.getElementById('machines').focus()")
            page.evaluate("document.getElementById('find').focus()")
            page.type("cyd")
            page.wait_for(f"{ROWS} === 1")
            page.evaluate("document.getElementById('find').value = ''; showMachines()")
            assert http.delete("/nodes/cyd").status_code == 200
            page.wait_for(f"{ROWS} === 2")

        page.resize(390, 844, dark=True)
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page is wider than a phone"
        picture(page, "phone")
        page.resize(1100, 1000, dark=True)
        picture(page, "dark")
    page.wait_for("document.getElementById('state').textContent.includes('retrying')")
    picture(page, "lost")
    assert [entry for entry in page.log_entries if "401" not in entry and "ERR_" not in entry] == []


def test_page_shows_dtype_and_shape(page: BrowserPage, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = "a-secret-of-the-tests-that-is-long-enough"
    monkeypatch.setenv("WEFT_SECRET", secret)
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        start_node(crew, "ada", url, 16 << 20)
        with weft.connect(url) as cluster:
            cluster.array("features", (1000, 8), "f4")
            page.resize(1100, 1000)
            page.open(f"{url}/ui#token={http_token(secret.encode())}")
            page.wait_for("document.getElementById('item-rows').innerText.includes('float32[1000, 8]')")
            picture(page, "array")


def test_page_shows_a_job_in_place_of_its_regions_and_graphs_with_axes(page):
    secret = "a-secret-of-the-tests-that-is-long-enough"
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew:
        url, token = start_coordinator(crew), http_token(secret.encode())
        start_node(crew, "ada", url, 16 << 20)
        with Client(url, token=token) as client:
            job = {"name": JOB, "command": MARKUP, "budget_bytes": 1 << 30, "stalled": 0.5}
            for region in (f"{JOB}/1", f"{JOB}/2"):
                client.plan_region(name=region, size_bytes=4 << 20, temporary=True)
                client.show_region(region, wait_ms=10_000)
                opened = client.open_attachment(region, mode="exclusive", holder="ada:7")
            client.tell_faults(region, opened.attachment_id, job=job)
        page.resize(390, 844)
        page.open(f"{url}/ui#token={token}")
        page.wait_for_text("#item-rows", "in use")
        cells = page.evaluate("[...document.querySelectorAll('#job-rows td span')].map((cell) => cell.textContent)")
        assert cells == [MARKUP, "1.0 GiB", "0 B", "0 B", "0 B", "50%"]
        assert [(name, row["Kind"]) for name, row in rows(page, "item").items()] == [(JOB, ["job", ""])]
        assert page.evaluate("document.querySelectorAll('img').length") == 0
        open_item(page, JOB)
        page.wait_for_text("#part-rows", f"{JOB}/2")
        assert "Attached exclusive by ada:7" in page.text("#detail-text")
        assert page.evaluate("document.querySelectorAll('img, b').length") == 0
        picture(page, "job-phone")
        history = "{step_ms: 60000, faults_per_s: [0, 150, 300], bytes_per_s: [], held_bytes: [0]}"
        faults = "document.querySelectorAll('figure')[1]"
        labels, points = page.evaluate(
            f"showHistory({history}); [[...{faults}.querySelectorAll('span')].map((one) => one.textContent),"
            f"{faults}.querySelector('polyline').getAttribute('points')]"
        )
        assert labels == ["400", "200", "0", "2 min ago", "1 min ago", "now"]
        assert points == "0.00,100.00 50.00,62.50 100.00,25.00"
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page is wider than a phone"


def test_page_shows_committee_and_receipts(page: BrowserPage) -> None:
    secret = "a-secret-of-the-tests-that-is-long-enough"
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew:
        urls = [f"http://127.0.0.1:{free_port()}" for _ in range(4)]
        coordinators = [
            crew.start(
                f"coordinator {number}",
                *("-m", "weft.testing.liar" if number == 3 else "weft.coordinator", "--host", "127.0.0.1"),
                *("--port", url.rpartition(":")[2], "--data-dir", str(crew.folder / str(number))),
                environment={"WEFT_PEERS": ",".join(other for other in urls if other != url)},
            )
            for number, url in enumerate(urls)
        ]
        page.resize(1100, 1300)
        for child in coordinators:
            child.line_with("listening on", 20)
        token = http_token(secret.encode())
        page.open(f"{urls[0]}/ui#token={token}")
        page.wait_for("document.getElementById('receipts-count').textContent.includes('weft receipt request')")
        assert page.evaluate("document.querySelectorAll('#committee-rows tr').length") == 4

        with Client(urls[0], token=token) as client:
            client.register_storage_node(id="ada", zone="z", addr="ada:1", capacity_gb=1)
            client.request_receipt(workload="first", rf=1)
            page.wait_for("document.getElementById('receipts-count').textContent === '1 requested, 1 signed'")
            # Three must sign, so the coordinator that signs wrong statements is now needed, and is detected.
            coordinators[2].kill()
            client.request_receipt(workload="second", rf=1)
        page.wait_for("document.getElementById('receipts-count').textContent === '2 requested, 1 signed'")
        page.wait_for("document.getElementById('committee-rows').textContent.includes('faulty')")
        page.wait_for("document.getElementById('committee-rows').textContent.includes('unreachable')")
        faulty = (
            "[...document.querySelectorAll('#committee-rows tr')].find((row) => row.textContent.includes('faulty'))"
        )
        assert urls[3] in page.evaluate(f"{faulty}.textContent")
        assert page.evaluate("[...document.querySelectorAll('#receipt-rows tr')].map((row) => row.dataset.key)") == [
            "2",
            "1",
        ]
        page.evaluate("document.getElementById('receipts').scrollIntoView()")
        picture(page, "receipts")
        page.resize(390, 844)
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page is wider than a phone"
        page.evaluate("document.getElementById('receipts').scrollIntoView()")
        picture(page, "receipts-phone")


def test_page_lists_the_coordinators(page: BrowserPage, nats_server: NatsServer) -> None:
    with Crew({"WEFT_JOURNAL": nats_server.journal("page")}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        httpx.post(f"{url}/coordinators", json={"address": "http://bob:8080"}).raise_for_status()
        page.resize(1100, 1000)
        page.open(f"{url}/ui")
        page.wait_for("/writer.*bob:8080/.test(document.getElementById('coordinator-rows').textContent)")
        assert not page.evaluate("document.getElementById('coordinators').hidden")
        picture(page, "coordinators")
