"""The coordinator's disk: full, read-only, or failing while it writes."""

import signal
import time
from pathlib import Path
from typing import Any

import httpx
import pytest

from harness.servers import Coordinator, attempt
from harness.waiting import wait_until
from tests.api_client import node_body
from tests.process.disks import MIB, break_off, breaking_disk, fill, mount, small_disk

pytestmark = pytest.mark.process

DEADLINE_S = 20.0


def register_until_refused(process: Coordinator, first: int) -> tuple[list[int], int, httpx.Response]:
    """Register nodes until one is refused. Return those acknowledged, the refused one and its answer."""
    acknowledged: list[int] = []
    for number in range(first, first + 5_000):
        answer = process.post("/nodes", node_body(number))
        if answer.status_code != 200:
            return acknowledged, number, answer
        acknowledged.append(number)
    raise AssertionError("a full disk took five thousand nodes")


def members(process: Coordinator) -> set[Any]:
    answer = process.client.get("/cluster")
    assert answer.status_code == 200
    return {member["node_id"] for member in answer.json()["members"]}


def check_refusal(answer: httpx.Response, disk: Path, *parts: str) -> None:
    assert answer.status_code == 503
    sentence = answer.json()["detail"]
    for part in (str(disk), *parts):
        assert part in sentence


def test_full_disk_rejects_writes_until_space_is_free(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 4 * MIB) as disk:
        process = Coordinator(disk)
        try:
            assert process.post("/cluster", {"name": "c"}).status_code == 201
            fill(disk / "other")

            acknowledged, refused, answer = register_until_refused(process, 0)

            check_refusal(answer, disk, "full", "free some space on that disk")
            assert answer.headers["retry-after"] == "1"
            assert members(process) == set(acknowledged)
            assert process.client.get("/health").status_code == 200
            assert process.post("/nodes", node_body(refused)).status_code == 503, "a repeated write was accepted"

            (disk / "other").unlink()
            ends_s = time.monotonic() + DEADLINE_S
            while process.post("/nodes", node_body(refused)).status_code != 200:
                assert time.monotonic() < ends_s, "writes are still refused after space was freed"
            assert members(process) == {*acknowledged, refused}
            process.kill()
            again = Coordinator(disk)
            assert members(again) == {*acknowledged, refused}
            again.kill()
        finally:
            process.kill()


def test_idle_coordinator_reports_a_full_disk(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 4 * MIB) as disk:
        process = Coordinator(disk)
        try:
            assert process.post("/cluster", {"name": "c"}).status_code == 201
            fill(disk / "other")
            wait_until(lambda: process.client.get("/health").json()["status"] == "unavailable")
            (disk / "other").unlink()
            wait_until(lambda: process.client.get("/health").json()["status"] == "healthy")
            assert process.post("/nodes", node_body(1)).status_code == 200
            process.kill()
            process = Coordinator(disk)
            assert members(process) == {1}
        finally:
            process.kill()


def test_failing_disk_rejects_writes_and_serves_reads(tmp_path: Path) -> None:
    with breaking_disk(tmp_path / "disk") as disk:
        process = Coordinator(disk)
        try:
            assert process.post("/cluster", {"name": "c"}).status_code == 201
            assert all(process.post("/nodes", node_body(number)).status_code == 200 for number in range(20))
            break_off(disk)

            acknowledged, refused, answer = register_until_refused(process, 20)

            check_refusal(answer, disk, "system log")
            assert members(process) >= {*range(20), *acknowledged}
            assert refused not in members(process)
            process.child.send_signal(signal.SIGTERM)
            status, log = process.end()
            assert status == 0
            assert "Traceback" not in log
        finally:
            process.kill()


@pytest.mark.parametrize("begun_before", [True, False])
def test_coordinator_reports_read_only_disk_at_start(tmp_path: Path, begun_before: bool) -> None:
    with small_disk(tmp_path / "disk", 4 * MIB) as disk:
        if begun_before:
            process = Coordinator(disk)
            assert process.post("/cluster", {"name": "c"}).status_code == 201
            process.kill()
        mount("-o", "remount,ro", str(disk))
        outcome = attempt("--port", "0", "--data-dir", str(disk))
        assert outcome.returncode in (1, 2)
        assert str(disk) in outcome.stderr
        assert "read-only" in outcome.stderr
        assert outcome.stderr.count("\n") == 1
        mount("-o", "remount,rw", str(disk))
        if begun_before:
            again = Coordinator(disk)
            assert again.get("/cluster")["name"] == "c"
            again.kill()


@pytest.mark.parametrize("begun_before", [True, False])
def test_coordinator_reports_full_disk_at_start(tmp_path: Path, begun_before: bool) -> None:
    with small_disk(tmp_path / "disk", 4 * MIB) as disk:
        if begun_before:
            process = Coordinator(disk)
            assert process.post("/cluster", {"name": "c"}).status_code == 201
            # A killed one leaves a write-ahead log, whose space the next start could use.
            process.child.terminate()
            process.end()
        fill(disk / "other")
        outcome = attempt("--port", "0", "--data-dir", str(disk))
        assert outcome.returncode in (1, 2)
        assert str(disk) in outcome.stderr
        assert "free some space on that disk" in outcome.stderr.splitlines()[-1]
        assert "Traceback" not in outcome.stderr
