"""Job placement with real processes. The long tests use llama.cpp's server."""

import json
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from harness.waiting import wait_until
from tests.engines.tiny_model import write_tiny_model
from tests.process.cluster.test_cloud_nodes import CLOUD, DEADLINE_S, Cloud, cloud
from tests.process.conftest import run_command
from weft.runtime.engines.handoff_files import Handoff, write_handoff

__all__ = ["cloud"]
pytestmark = pytest.mark.process

MANUAL = Path(__file__).parents[3] / "docs" / "reference" / "engines.md"
HELD = {"model": "tiny", "lease_ms": 600_000}
Llama = tuple["subprocess.Popen[bytes]", str]


@pytest.fixture
def llama(tmp_path: Path) -> Iterator[Llama]:
    if shutil.which("llama-server") is None:
        pytest.skip("needs llama-server; `make test-llama` installs it")
    write_tiny_model(tmp_path / "tiny.gguf")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    command = f"llama-server --model tiny.gguf --alias tiny --parallel 4 --threads 1 --port {port}".split()
    # Random weights would produce invalid UTF-8.
    with subprocess.Popen([*command, "--grammar", "root ::= [a-z]{8}"], cwd=tmp_path) as server:
        yield server, f"http://127.0.0.1:{port}"
        server.kill()


def start(cloud: Cloud, profile: str) -> None:
    if profile == "home":
        cloud.environment = {"WEFT_SECRET": CLOUD["WEFT_SECRET"], "ORCHD_RUNTIME_DIR": str(cloud.engines("a"))}
    cloud.start_coordinator(ORCHESTRATORD_NODE_TIMEOUT_MS="30000")
    if profile == "cloud":
        cloud.start("a")


def wait_for_status(cloud: Cloud, pattern: str) -> None:
    def status() -> str:
        return run_command(cloud.url, CLOUD["WEFT_SECRET"], "status").output

    wait_until(lambda: re.search(pattern, status()), describe_failure=status)


def documented(language: str) -> str:
    return MANUAL.read_text().split(f"```{language}\n")[1].split("```")[0]


@pytest.mark.parametrize("profile", ["home", "cloud"])
def test_engine_that_refuses_connections_gets_no_jobs(cloud: Cloud, profile: str) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        write_handoff(cloud.engines("a"), Handoff(url=url, pool_id="pool-0"))
        start(cloud, profile)
        wait_for_status(cloud, rf"pool-0/r0\W+unresponsive\W+0/1\W+{url}")
        assert "1 unresponsive" in cloud.ask("POST", "/v2/placements", {}).json()["message"]
        assert cloud.ask("GET", "/overview").json()["cluster"]["troubles"] == ["1 engine unresponsive"]


def test_disconnected_caller_gets_no_slot(cloud: Cloud) -> None:
    def is_waiting() -> bool:
        metrics = httpx.get(f"{cloud.url}/metrics", headers={"accept": "text/plain"}, trust_env=False, verify=False)
        return "weft_placements_waiting 1" in metrics.text

    start(cloud, "home")
    body = b'{"lease_ms": 600000, "wait_ms": 30000}'
    with socket.create_connection(("127.0.0.1", cloud.port), timeout=DEADLINE_S) as caller:
        head = b"POST /v2/placements HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        caller.sendall(head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body))
        wait_until(is_waiting)
    wait_until(lambda: not is_waiting(), deadline_s=DEADLINE_S)


@pytest.mark.long
@pytest.mark.parametrize("profile", ["home", "cloud"])
def test_manual_works_with_llama_server(llama: Llama, cloud: Cloud, profile: str) -> None:
    server, url = llama
    cloud.engines("a").mkdir(parents=True)
    described = json.loads(documented("json")) | {"url": url, "pid": server.pid}
    (cloud.engines("a") / "pool-0-r0.json").write_text(json.dumps(described))
    start(cloud, profile)
    wait_for_status(cloud, rf"r0\W+ready\W+4/4\W+{url}\W+tiny")
    example = cloud.crew.start("example", "-c", documented("python"), environment={"WEFT_COORDINATOR": cloud.url})
    assert example.wait(DEADLINE_S) == 0, example.lines
    assert re.fullmatch("[a-z]{8}", example.last_line)

    jobs = [cloud.ask("POST", "/v2/placements", HELD).json() for _ in range(4)]
    assert [job["url"] for job in jobs] == [url] * 4
    # The wait spans several reports of four free slots.
    assert cloud.ask("POST", "/v2/placements", HELD | {"wait_ms": 3_000}).status_code == 503
    cloud.ask("DELETE", f"/v2/placements/{jobs[0]['placement_id']}")

    server.send_signal(signal.SIGSTOP)
    wait_until(lambda: not cloud.ask("GET", "/engines").json()["engines"])
    assert "1 unresponsive" in cloud.ask("POST", "/v2/placements", HELD).text
    server.send_signal(signal.SIGCONT)
    wait_for_status(cloud, r"r0\W+ready\W+1/4")

    assert cloud.coordinator is not None
    cloud.coordinator.kill()
    cloud.start_coordinator(ORCHESTRATORD_NODE_TIMEOUT_MS="30000")
    assert cloud.ask("POST", f"/v2/placements/{jobs[1]['placement_id']}/renew", {}).status_code == 404
    wait_for_status(cloud, r"r0\W+ready\W+4/4")
    server.kill()
    wait_for_status(cloud, "not ready")
