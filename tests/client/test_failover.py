"""Which coordinator a client turns to next."""

import pytest

from weft import config
from weft.coordinator_client.encryption import PROBE
from weft.coordinator_client.failover import Failover
from weft.model.errors import Unreachable

A, B, C = "http://a:1", "http://b:1", "http://c:1"


@pytest.fixture(autouse=True)
def own_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))


def respond(failover, role, *named, cluster="ours"):
    """Returns where the request went; None stands for the first configured URL."""
    with failover.route(PROBE) as request:
        headers = {"weft-role": role, "weft-coordinators": " ".join(named), "weft-cluster": cluster}
        failover.learn(request, 200, headers if role else {})
    return request.at


def fail(failover):
    with pytest.raises(Unreachable), failover.route(PROBE) as request:
        raise Unreachable("down")
    return request.at


@pytest.mark.parametrize(
    ("text", "urls"),
    [
        ("a:1,b:1", (A, B)),
        (" http://a:1/, b:1, a:1,", (A, B)),
        ("[::1]:1,b:1", ("http://[::1]:1", B)),
        ("http://user:pass,word@a:1", ("http://user:pass,word@a:1",)),
        ("http://a:1/x,y,http://b:1", ("http://a:1/x,y", B)),
    ],
)
def test_list_of_coordinators(text, urls):
    assert config.coordinator_urls({"WEFT_COORDINATOR": text}) == urls


def test_client_stays_only_with_a_writer_that_has_its_lease():
    failover = Failover([A])
    roles = ["writer", "isolated", "follower", "writer", "writer"]
    assert [respond(failover, role, A, B, C) for role in roles] == [None, None, B, C, C]
    assert [fail(failover) for _ in range(4)] == [C, None, B, C]


def test_new_client_knows_what_the_writer_has_last_named():
    for named in ([A, B, C], [A, C]):
        respond(Failover([A]), "writer", *named)
    new = Failover([A])
    assert [fail(new) for _ in range(3)] == [None, C, None]
    assert not Failover([B]).has_others
    respond(Failover([A]), None)
    assert not Failover([A]).has_others


@pytest.mark.parametrize(("configured", "named"), [("https://a", B), (A, "http://127.0.0.1:1"), (A, "http://x@b")])
def test_unsafe_addresses_are_not_learned(configured, named):
    respond(failover := Failover([configured]), "writer", named)
    assert not failover.has_others


def test_damaged_file_is_replaced(tmp_path):
    (tmp_path / "coordinators.json").write_text("[")
    respond(Failover([A]), "writer", B)
    assert Failover([A]).has_others


@pytest.mark.parametrize("role", ["writer", None], ids=["another journal", "another server"])
def test_learned_address_outside_the_cluster_is_skipped(role):
    respond(failover := Failover([A]), "writer", A, B, C)
    fail(failover)
    with pytest.raises(Unreachable, match="no longer a coordinator of this cluster"):
        respond(failover, role, B, cluster="theirs")
    assert respond(failover, "writer", C) == C
