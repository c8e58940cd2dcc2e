"""A URL's login and signature reach its server, and no message, traceback or log."""

import logging
import socket
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import httpx
import numpy as np
import pytest

import weft
from tests.process.conftest import DEADLINE_S, Pool, run_command
from weft.api.client.encryption import PROBE
from weft.api.client.http import SyncHttpxHttp
from weft.cli.demo.crew import Crew
from weft.model.journal_address import parse_journal

pytestmark = pytest.mark.process

SECRET = "hunter2"


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        """The server's own log would be mixed with the output of commands."""


@pytest.fixture
def closed_address() -> Iterator[str]:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{unused.getsockname()[1]}"


def assert_fails_discreetly(call: Callable[..., object], *arguments: object) -> None:
    with pytest.raises((OSError, NotImplementedError, weft.errors.WeftError)) as caught:
        call(*arguments)
    assert SECRET not in f"{traceback.format_exception(caught.value)} {caught.value!r} {vars(caught.value)}"


def test_coordinator_login_is_not_shown(pool: Pool, closed_address: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    with weft.connect(f"http://me:{SECRET}@{closed_address}", timeout=0.1) as cluster:
        assert_fails_discreetly(cluster.regions)
        assert SECRET not in repr(cluster)
    for command in ("status", "ui", "join"):
        output = run_command(pool.url.replace("//", f"//me:{SECRET}@"), pool.secret, command).output
        assert SECRET not in output
    assert pool.url in caplog.text
    assert SECRET not in caplog.text


def test_coordinator_login_is_sent() -> None:
    echo = httpx.MockTransport(lambda request: httpx.Response(200, text=request.headers["authorization"]))
    assert SyncHttpxHttp("http://me:p%40ss@127.0.0.1", transport=echo).send(PROBE, 1).body == b"Basic bWU6cEBzcw=="


def test_login_of_a_peer_is_not_in_the_committee(crew: Crew, monkeypatch: pytest.MonkeyPatch) -> None:
    ports, children = [crew.ports.first, crew.ports.first + 1], []
    for port, other in (ports, reversed(ports)):
        flags = ("--host", "127.0.0.1", "--port", str(port), "--data-dir", str(crew.folder / str(port)))
        peers = {"WEFT_PEERS": f"http://me:{SECRET}@127.0.0.1:{other}"}
        children.append(crew.start(str(port), "-m", "weft.coordinator", *flags, environment=peers))
        children[-1].line_with("listening on", DEADLINE_S)
    monkeypatch.setenv("WEFT_SECRET", "a secret for tests")
    with weft.Client(f"http://127.0.0.1:{ports[0]}") as client:
        event = next(text for text in map(repr, client.events()) if f"127.0.0.1:{ports[1]}" in text)
    assert SECRET not in f"{event} {[child.lines for child in children]}"


def test_malformed_setting_is_not_repeated() -> None:
    for url in (f"me:{SECRET}@host:port", f"http://me:a {SECRET}@host", f"ftp://host?{SECRET}"):
        assert_fails_discreetly(weft.connect, url)
    assert_fails_discreetly(parse_journal, f"host=db password={SECRET}", "WEFT_JOURNAL")


def test_credentials_that_a_protocol_ignores_are_not_shown(pool: Pool) -> None:
    assert_fails_discreetly(pool.cluster.load, f"memory://data/a.npy?X-Amz-Signature={SECRET}")
    assert_fails_discreetly(pool.cluster.load, f"memory://me:{SECRET}@data/a.npy")


def test_load_and_save_do_not_show_credentials(pool: Pool, tmp_path: Path, closed_address: str) -> None:
    pytest.importorskip("aiohttp", reason="`make test-arrays` installs it")
    (tmp_path / "a.csv").write_text("a\n1\n")
    np.save(tmp_path / "a.npy", [1])
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=tmp_path)) as server:
        Thread(target=server.serve_forever).start()
        try:
            address, signed = f"127.0.0.1:{server.server_port}", f"http://me:{SECRET}@{{}}?sig={SECRET}".format
            array = pool.cluster.load(signed(f"{address}/a.npy"))
            assert (array.name, array[0]) == ("a", 1)
            for url in map(signed, (f"{address}/a.csv", f"{address}/none.npy", f"{closed_address}/b.npy")):
                assert_fails_discreetly(pool.cluster.load, url, "other")
                assert_fails_discreetly(array.save, url)
                assert SECRET not in pool.command("load", url, "other").output
        finally:
            server.shutdown()


def test_failing_server_is_named_and_its_retries_show_no_credentials(
    pool: Pool, caplog: pytest.LogCaptureFixture
) -> None:
    pytest.importorskip("aiohttp", reason="`make test-arrays` installs it")

    class Unavailable(QuietHandler):
        def send_head(self) -> None:
            self.send_error(503)

    with ThreadingHTTPServer(("127.0.0.1", 0), Unavailable) as server:
        Thread(target=server.serve_forever).start()
        try:
            output = pool.command(
                "load", f"http://me:{SECRET}@127.0.0.1:{server.server_port}/a.npy?sig={SECRET}"
            ).output
        finally:
            server.shutdown()
    assert "status 503" in output
    assert SECRET not in output + caplog.text
