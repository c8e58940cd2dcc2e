"""`connect` and the cluster it returns: the coordinator's address, the secret, and closing."""

import gc
import os
import random
from pathlib import Path

import pytest

import weft
from tests.client.fakes import FakeClock, ScriptedHttp, answer, region_body
from weft.model.errors import BadArgument, Misconfigured, Unreachable
from weft.model.grant import http_token


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in (
        "WEFT_COORDINATOR",
        "COORDINATOR_HOST",
        "COORDINATOR_PORT",
        "ORCHD_ADDR",
        "WEFT_SECRET",
        "WEFT_TOKENS",
    ):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))


def cluster_of(http: ScriptedHttp) -> weft.Cluster:
    return weft.Cluster(
        http, url="http://c", secret=b"s", token=None, holder="me", clock=FakeClock(), rng=random.Random(1)
    )


@pytest.mark.parametrize(
    ("environment", "url"),
    [
        ({}, "http://127.0.0.1:8080"),
        ({"WEFT_COORDINATOR": "http://c:1"}, "http://c:1"),
        ({"COORDINATOR_HOST": "10.0.0.1", "COORDINATOR_PORT": "81"}, "http://10.0.0.1:81"),
        ({"WEFT_COORDINATOR": "http://c:1", "COORDINATOR_PORT": "81"}, "http://c:1"),
    ],
)
def test_order_of_coordinator_settings(environment: dict[str, str], url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    with weft.connect() as cluster:
        assert cluster.url == url


def test_given_url_needs_no_scheme() -> None:
    with weft.connect("c:81/") as cluster:
        assert cluster.url == "http://c:81"


def test_token_is_derived_from_secret() -> None:
    http = ScriptedHttp(answer(region_body()))
    cluster = weft.Cluster(http, url="http://c", secret=b"s", token=http_token(b"s"), holder="me")
    cluster.region("scratch")
    assert http.requests[0].headers["authorization"] == f"Bearer {http_token(b's')}"


def test_missing_secret_names_searched_places(tmp_path: Path) -> None:
    with weft.connect() as cluster, pytest.raises(Misconfigured, match="WEFT_SECRET") as missing:
        _ = cluster.secret
    assert str(tmp_path / "secret") in str(missing.value)


def test_unreachable_coordinator_error_names_remedy(monkeypatch) -> None:
    monkeypatch.setenv("WEFT_SECRET", "without one, the remedy depends on whether another user runs Weft here")
    with weft.connect("http://127.0.0.1:9") as cluster, pytest.raises(Unreachable, match="`weft up`"):
        cluster.health(timeout=0.2)


def test_unreferenced_cluster_closes_connections() -> None:
    http = ScriptedHttp()
    cluster = cluster_of(http)
    cluster.close()
    assert http.closed

    other = ScriptedHttp()
    cluster_of(other)
    gc.collect()
    assert other.closed


def test_invalid_size_is_rejected_before_request() -> None:
    http = ScriptedHttp()
    with pytest.raises(BadArgument, match="64GiB"):
        cluster_of(http).region("scratch", size="lots")
    assert http.requests == []


def test_default_holder_has_process_id() -> None:
    with weft.connect() as cluster, weft.connect(holder="me") as named:
        assert cluster.holder.endswith(f":{os.getpid()}")
        assert named.holder == "me"
