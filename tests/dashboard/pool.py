"""A pool of real processes, and what its dashboard and `weft status --json` say about it."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import weft
from harness.ports import free_port
from harness.waiting import DEADLINE_S, wait_until
from tests.browser import BrowserPage
from tests.process.conftest import run_command
from weft.cli.demo.cluster import start_node
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.model.grant import http_token

SECRET = "a-secret-of-the-tests-that-is-long-enough"
TOKEN = http_token(SECRET.encode())
_ROWS = """[...document.querySelectorAll('#%s-rows tr')].filter((row) => row.checkVisibility()).map((row) =>
    [...row.cells].map((cell) => [
        cell.dataset.label,
        [cell.querySelector('span, button').textContent, cell.querySelector('.cut')?.textContent ?? ''],
    ]))"""


class Pool:
    """A coordinator that keeps its port across restarts, and lenders."""

    def __init__(self, crew: Crew) -> None:
        self.crew = crew
        self.url = f"http://127.0.0.1:{free_port()}"
        self.lenders: dict[str, Child] = {}
        self.start_coordinator()

    def start_coordinator(self) -> None:
        flags = ("--host", "127.0.0.1", "--port", self.url.rpartition(":")[2], "--data-dir", str(self.crew.folder))
        # A lender is suspect after a third of this time.
        settings = {"ORCHESTRATORD_NODE_TIMEOUT_MS": "9000", "WEFT_TOKENS": TOKEN}
        self.coordinator = self.crew.start("coordinator", "-m", "weft.coordinator", *flags, environment=settings)
        self.coordinator.line_with("listening on", DEADLINE_S)

    def start_lender(self, name: str, lend_bytes: int = 64 << 20) -> None:
        self.lenders[name] = start_node(self.crew, name, self.url, lend_bytes).child

    def connect(self) -> weft.Cluster:
        return weft.connect(self.url, secret=SECRET)

    def link(self) -> str:
        """What `weft ui` prints."""
        return run_command(self.url, SECRET, "ui").stdout.strip()


@contextmanager
def running_pool(*lenders: str) -> Iterator[Pool]:
    with Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        pool = Pool(crew)
        for name in lenders:
            pool.start_lender(name)
        yield pool


def picture(page: BrowserPage, name: str) -> None:
    """Save a screenshot if WEFT_PICTURES names a folder."""
    if folder := os.environ.get("WEFT_PICTURES"):
        page.save_screenshot(Path(folder) / f"{name}.png")


def rows(page: BrowserPage, table: str) -> dict[str, dict[str, list[str]]]:
    """The visible rows of a table by their first text. Each has, by label, the two lines of its cells."""
    return {cells[0][1][0]: dict(cells) for cells in page.evaluate(_ROWS % table)}


def facts_of_page(page: BrowserPage) -> dict[str, Any]:
    return {
        "state": page.text("#state"),
        "items": {
            name: [row["Kind"][0].removesuffix(", sealed"), *row["Condition"], row["Owner"][0]]
            for name, row in rows(page, "item").items()
        },
        "risks": {name: row["If it fails"][0] for name, row in rows(page, "machine").items()},
        "coordinators": {address: row["Role"][0] for address, row in rows(page, "coordinator").items()},
    }


def facts_of_status(status: dict[str, Any]) -> dict[str, Any]:
    safe = {str(member["node_id"]): "loses nothing" for member in status["cluster"]["members"]}
    return {
        "state": ", ".join(status["troubles"]) or "live",
        "items": {
            one["name"]: [one["kind"], one["condition"], one["reason"], one["owner"] or "not reported"]
            for one in status["items"]
        },
        "risks": safe | {one["node_id"]: one["verdict"] for one in status["risks"]},
        "coordinators": {one["address"]: one["role"] for one in status["coordinators"]},
    }


def read_status(url: str) -> dict[str, Any]:
    status: dict[str, Any] = json.loads(run_command(url, SECRET, "status", "--json").stdout)
    return status


def wait_for_agreement(page: BrowserPage, url: str) -> dict[str, Any]:
    """Wait until the page and `weft status --json` say the same, and return that."""
    return wait_until(
        lambda: facts if (facts := facts_of_page(page)) == facts_of_status(read_status(url)) else {},
        describe_failure=lambda: f"page: {facts_of_page(page)}\nstatus: {facts_of_status(read_status(url))}",
    )


def open_item(page: BrowserPage, name: str) -> None:
    page.click(f'#item-rows tr[data-key$=" {name}"] button')


def open_machine(page: BrowserPage, name: str) -> None:
    page.click(f'#machine-rows tr[data-key="{name}"] button')
