"""Around the coordinator: the watcher of handoff files in the home profile, and tokens that change at run time."""

import hmac
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.api_client import ApiClient
from weft.api.server import Gate
from weft.api.server.auth import fingerprint
from weft.config import Profile, check_tokens
from weft.config.credentials import TOKEN_LENGTH_MIN
from weft.coordinator.scheduling.local_engines import HandoffWatch
from weft.coordinator.tokens import TokenFile
from weft.model.errors import BadToken, MissingToken
from weft.runtime.engines.handoff_files import Handoff, HandoffDirectory, write_handoff
from weft.runtime.telemetry import Log


async def test_handoff_file_binds_its_pool(client: ApiClient, tmp_path: Path) -> None:
    watch = HandoffWatch(
        HandoffDirectory(tmp_path), client.coordinator.take_local_pools, lambda pid: True, 1_000, print
    )
    watch.check()
    assert (await client.ok("GET", "/engines"))["engines"] == []
    path = write_handoff(tmp_path, Handoff(url="http://127.0.0.1:8081", pool_id="default", health_check=False))
    watch.check()
    (bound,) = (await client.ok("GET", "/engines"))["engines"]
    assert (bound["node_id"], bound["pool"], bound["replica"]) == (None, "default", "r0")
    client.clock.advance(1_000)
    watch.check()
    assert (await client.ok("GET", "/engines"))["engines"] == [bound]
    path.unlink()
    watch.check()
    assert (await client.ok("GET", "/engines"))["engines"] == []


class TokenSetup:
    """A gate that accepts one fixed token and those in a file."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.lines: list[str] = []
        self.gate = Gate(("fixed",))
        log = Log(self, lambda: 0)  # type: ignore[arg-type]
        self.file = TokenFile(self.gate, ("fixed",), path, log, self.check)
        self.host, self.profile = "127.0.0.1", Profile()

    def check(self, tokens: tuple[str, ...]) -> None:
        check_tokens(self.host, self.profile, tokens)

    def write(self, text: str) -> None:
        self.lines.append(text)

    def flush(self) -> None:
        pass

    def put(self, text: str) -> None:
        draft = self.path.with_suffix(".draft")
        draft.write_text(text)
        draft.replace(self.path)

    def accepts(self, token: str) -> bool:
        try:
            self.gate.check(f"Bearer {token}".encode())
        except BadToken:
            return False
        return True

    def accepted(self, *tokens: str) -> list[bool]:
        return [self.accepts(token) for token in tokens]


@pytest.fixture
def setup(tmp_path: Path) -> TokenSetup:
    return TokenSetup(tmp_path / "tokens")


def test_tokens_rotate_without_restart(setup: TokenSetup) -> None:
    setup.put("old\n")
    setup.file.check_file()
    assert setup.accepted("fixed", "old", "new") == [True, True, False]
    setup.put("old,new\n")
    setup.file.check_file()
    assert setup.accepted("fixed", "old", "new") == [True, True, True]
    setup.put("new\n")
    setup.file.check_file()
    assert setup.accepted("fixed", "old", "new") == [True, False, True]


def test_short_token_is_refused_on_rotation(setup: TokenSetup) -> None:
    setup.host, setup.profile = "0.0.0.0", Profile(cloud=True)
    old, new = "o" * TOKEN_LENGTH_MIN, "n" * TOKEN_LENGTH_MIN
    setup.put(old)
    setup.file.check_file()
    for text in ("hush", f"{new},hush", "n" * (TOKEN_LENGTH_MIN - 1)):
        setup.put(text)
        setup.file.check_file()
        setup.file.check_file(always=True)
        assert setup.accepted(old, new, "hush") == [True, False, False]
    assert all("hush" not in line for line in setup.lines), "no token is ever logged"
    assert any("token file was rejected" in line and "fewer than 32 characters" in line for line in setup.lines)
    setup.put(new)
    setup.file.check_file()
    assert setup.accepted(old, new) == [False, True]


@pytest.mark.parametrize("text", ["", " , \n", "a b", "\x00"])
def test_invalid_token_file_keeps_current_tokens(setup: TokenSetup, text: str) -> None:
    setup.put("old")
    setup.file.check_file()
    setup.put(text)
    setup.file.check_file()
    setup.file.check_file()
    assert setup.accepted("old") == [True]
    assert sum("token file was rejected" in line for line in setup.lines) == 1
    setup.put("new")
    setup.file.check_file()
    assert setup.accepted("old", "new") == [False, True]


def test_missing_token_file_keeps_current_tokens(setup: TokenSetup) -> None:
    setup.put("old")
    setup.file.check_file()
    setup.path.unlink()
    setup.file.check_file()
    assert setup.accepted("old") == [True]


def test_forced_check_ignores_unchanged_mtime(setup: TokenSetup) -> None:
    setup.put("old")
    setup.file.check_file()
    status = setup.path.stat()
    setup.path.write_text("new")
    os.utime(setup.path, ns=(status.st_atime_ns, status.st_mtime_ns))
    setup.file.check_file()
    assert setup.accepted("new") == [False]
    setup.file.check_file(always=True)
    assert setup.accepted("old", "new") == [False, True]


def test_tokens_are_never_logged(setup: TokenSetup) -> None:
    setup.put("a-very-secret-token")
    setup.file.check_file()
    setup.put("another secret token with spaces")
    setup.file.check_file()
    assert not any("secret" in line for line in setup.lines)


class NotComparable(bytes):
    """A header that fails when compared with ==, since the duration would show how much of a guess is right."""

    __hash__ = bytes.__hash__

    def __eq__(self, other: object) -> bool:
        raise AssertionError("a token was compared with ==")


@pytest.mark.parametrize("token", [b"good", b"fine", b"goof", b"xxxx", b"x"])
def test_tokens_are_compared_in_constant_time(monkeypatch: pytest.MonkeyPatch, token: bytes) -> None:
    compared: list[tuple[bytes, bytes]] = []

    def compare(one: bytes, other: bytes) -> bool:
        compared.append((one, other))
        return hmac.compare_digest(one, other)

    monkeypatch.setattr("weft.api.server.auth.hmac", SimpleNamespace(compare_digest=compare))
    gate = Gate(("good", "fine"))
    is_accepted = True
    try:
        gate.check(NotComparable(b"Bearer " + token))
    except BadToken:
        is_accepted = False
    assert is_accepted is (token in (b"good", b"fine"))
    assert len(compared) == (2 if is_accepted else 6), "each token, and if none matches, each digest and read-only twin"


def test_fingerprint_is_six_digits_of_digest() -> None:
    assert fingerprint(b"Bearer test") == "token:9f86d0"
    assert Gate(("test",)).check(b"Bearer test") == "token:9f86d0"
    assert fingerprint(None) is None


@pytest.mark.parametrize(
    "header",
    [None, b"", b"Bearer", b"Bearer ", b"Bearergood", b"Basic good", b"Bearer a\x01b", b"Bearer " + b"x" * 9_000],
)
def test_malformed_authorization_counts_as_missing_token(header: bytes | None) -> None:
    with pytest.raises(MissingToken) as refusal:
        Gate(("good",)).check(header)
    assert refusal.value.number == 40_101


@pytest.mark.parametrize("token", [b"goo", b"goods", b"Good", b"xood", b"x"])
def test_wrong_token_is_refused(token: bytes) -> None:
    with pytest.raises(BadToken) as refusal:
        Gate(("good", "fine")).check(b"Bearer " + token)
    assert refusal.value.number == 40_102


@pytest.mark.parametrize("header", [b"Bearer fine", b"Bearer  fine ", b"Bearer \tfine", b"bearer fine"])
def test_header_spacing_and_case_do_not_matter(header: bytes) -> None:
    gate = Gate(("good", "fine"))
    assert gate.check(header) == fingerprint(b"Bearer fine")
    gate.accept(("good",))
    with pytest.raises(BadToken):
        gate.check(header)


def test_loopback_exemption_covers_only_this_machine() -> None:
    gate = Gate(("good",), loopback_exempt=True)
    for host in ("127.0.0.1", "::1"):
        assert gate.check(None, client_host=host) == "localhost"
    for other in ("10.0.0.1", None, "localhost.example.org"):
        with pytest.raises(MissingToken):
            gate.check(None, client_host=other)


@pytest.mark.coordinator(home=False, tokens=("right",))
async def test_cloud_requires_token_except_for_health(client: ApiClient) -> None:
    assert (await client("GET", "/health")).status_code == 200
    for path in ("/v2/nodes", "/cluster", "/nodes", "/metrics"):
        answer = await client("GET", path, x_correlation_id="wish-9")
        assert answer.status_code == 401
        assert answer.headers["x-correlation-id"] == "wish-9"
        assert answer.headers["www-authenticate"] == "Bearer"
    refused = (await client("GET", "/v2/nodes", authorization="Bearer wrong-token")).json()
    assert refused["code"] == "BAD_TOKEN"
    assert "wrong-token" not in str(refused)
    assert "wrong-token" not in client.log.getvalue()
    assert "token:" in client.log.getvalue()


@pytest.mark.coordinator(home=False, tokens=("test",))
async def test_caller_is_logged_by_token_fingerprint(client: ApiClient) -> None:
    body = {"node_id": "a", "machine_id": "m", "address": "a:1"}
    await client.ok("POST", "/v2/nodes/register", body, authorization="Bearer test")
    assert '"by": "token:9f86d0"' in client.log.getvalue()


async def test_every_response_has_correlation_id(client: ApiClient) -> None:
    made: set[Any] = set()
    for method, path in [("GET", "/health"), ("GET", "/nope"), ("GET", "/v2/nodes"), ("POST", "/register")]:
        answer = await client(method, path, b"{" if method == "POST" else None)
        made.add(answer.headers["x-correlation-id"])
        echoed = await client(method, path, x_correlation_id="mine")
        assert echoed.headers["x-correlation-id"] == "mine"
        unsafe = await client(method, path, x_correlation_id="x" * 200)
        assert unsafe.headers["x-correlation-id"] != "x" * 200
    assert len(made) == 4
    for one in made:
        assert [len(part) for part in one.split("-")] == [8, 4, 4, 4, 12]
        assert one.split("-")[2][0] == "4"
