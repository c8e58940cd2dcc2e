"""Three coordinators, each behind an nginx that serves HTTPS."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import weft
from harness.journal_servers import NatsServer
from harness.ports import free_port
from harness.waiting import DEADLINE_S, wait_until
from tests.browser import BrowserPage
from tests.dashboard.pool import SECRET, TOKEN, picture, rows, wait_for_agreement
from weft.cli.demo.cluster import start_node
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import OWN_SETTINGS

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") or ""
pytestmark = [pytest.mark.process, pytest.mark.skipif(not NGINX, reason="no nginx here: apt-get install nginx-light")]


def make_certificate(folder: Path) -> Path:
    """A self-signed certificate for 127.0.0.1, with its key beside it."""
    certificate = folder / "proxy.pem"
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=weft -addext subjectAltName=IP:127.0.0.1"
    files = ("-out", certificate, "-keyout", certificate.with_suffix(".key"))
    subprocess.run([*request.split(), *files], check=True, capture_output=True)
    return certificate


def start_proxy(crew: Crew, ports: dict[str, int], certificate: Path) -> None:
    """Serve each URL from the coordinator on its port, with the settings of the manual's recipe."""
    rules = [f"{kind}_temp_path {crew.folder}/temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")]
    rules += [
        f"access_log off; ssl_certificate {certificate};",
        f"ssl_certificate_key {certificate.with_suffix('.key')};",
        'proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $host; proxy_buffering off;',
    ]
    for url, port in ports.items():
        address = url.removeprefix("https://")
        rules.append(f"server {{ listen {address} ssl; location / {{ proxy_pass http://127.0.0.1:{port}; }} }}")
    settings, pid = crew.folder / "nginx.conf", crew.folder / "nginx.pid"
    settings.write_text(f"daemon off; master_process off; pid {pid}; events {{}} http {{ {' '.join(rules)} }}")
    proxy = crew.run("nginx", NGINX, "-e", "stderr", "-c", str(settings))
    wait_until(pid.exists, describe_failure=lambda: proxy.last_line)


def start_coordinator(crew: Crew, url: str, port: int, journal: str) -> Child:
    flags = ("--host", "127.0.0.1", "--port", str(port), "--data-dir", str(crew.folder / str(port)))
    settings = {"WEFT_JOURNAL": journal, "WEFT_ADVERTISE": url, "WEFT_TOKENS": TOKEN, "WEFT_TERM_LEASE_MS": "3000"}
    child = crew.start(url, "-m", "weft.coordinator", *flags, environment=settings)
    child.line_with("listening on", DEADLINE_S)
    return child


def links(page: BrowserPage) -> list[str]:
    return page.text("#notice-links").split()


def test_pages_lead_to_the_writer(
    page: BrowserPage, nats_server: NatsServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificate = make_certificate(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    ports = {f"https://127.0.0.1:{free_port()}": free_port() for _ in range(3)}
    first, *others = ports
    journal = nats_server.journal("behind_tls")
    page.accept_any_certificate()
    with Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        start_proxy(crew, ports, certificate)
        coordinators = {url: start_coordinator(crew, url, port, journal) for url, port in ports.items()}
        start_node(crew, "ada", ",".join(ports), 64 << 20)
        with weft.connect(first, secret=SECRET) as cluster:
            cluster.array("features", (1000, 8), "f4")

        page.open(f"{others[0]}/ui#token={TOKEN}")
        page.wait_for_text("#state.warn", "not the writer")
        assert (links(page), page.text("#shown")) == ([first], "")
        picture(page, "follower")
        page.click("#notice-links a")
        wait_until(lambda: len(rows(page, "coordinator")) == 3)
        facts = wait_for_agreement(page, first)
        assert facts["coordinators"] == {first: "writer"} | dict.fromkeys(others, "follower")
        assert (facts["state"], facts["items"]["features"][1]) == ("live", "healthy")
        picture(page, "three-coordinators")

        coordinators[first].kill()
        page.wait_for_text("#state.bad", "the coordinator is not responding (HTTP 502)")
        assert (links(page), rows(page, "item")) == (sorted(others), {})
        picture(page, "writer-down")

        # This coordinator either takes over, or names the one that does.
        page.click("#notice-links a")
        wait_until(lambda: page.text("#item-rows") or links(page) == [max(others)])
        if links(page):
            page.click("#notice-links a")
        page.wait_for_text("#item-rows", "healthy")
        writer = page.evaluate("location.origin")
        roles = wait_for_agreement(page, ",".join(others))["coordinators"]
        assert (roles[writer], roles.get(first) in (None, "unknown", "offline")) == ("writer", True)
        picture(page, "failed-over")
