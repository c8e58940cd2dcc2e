"""Which coordinator a client turns to next."""

from types import SimpleNamespace

import httpx
import pytest

from weft import Client, config
from weft.api.client.encryption import PROBE
from weft.api.client.failover import Failover
from weft.api.client.http import SyncHttpxHttp
from weft.model.errors import RegionNotFound, Unreachable, WeftError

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


REGION = {
    "name": "x",
    "region_id": "1",
    "size_bytes": 1,
    "reserved_bytes": 1,
    "state": "ready",
    "generation": 1,
    "sealed": False,
    "attachments": [],
    "lost_extents": [],
    "error": None,
    "created_at": "",
    "layout": {"generation": 1, "stripe_bytes": 1, "bands": []},
}
CREATED_AT = 7


def after_creating(writer_role, *later):
    """A client that has created a region at A, which then fails. `later` are the headers of B; the last ones repeat."""
    left = list(later)

    def handle(request):
        if request.url.host == "b":
            own = left.pop(0) if len(left) > 1 else left[0]
        elif request.method == "POST":
            own = headers(writer_role, CREATED_AT)
        else:
            raise httpx.ReadTimeout("overloaded")
        if int(own["weft-position"]) < CREATED_AT:
            return httpx.Response(404, headers=own, json={"code": "REGION_NOT_FOUND", "message": "no region x"})
        return httpx.Response(201 if request.method == "POST" else 200, headers=own, json=REGION)

    client = Client(token="t", http=SyncHttpxHttp(A, B, transport=httpx.MockTransport(handle)))
    client.plan_region(name="x", size_bytes=1)
    return client


def headers(role, position, cluster="ours"):
    """Without a role, those of a coordinator that is alone."""
    added = {"weft-role": role, "weft-coordinators": f"{A} {B}", "weft-cluster": cluster} if role else {}
    return {"weft-position": str(position), **added}


@pytest.mark.parametrize("role", ["follower", "isolated"])
def test_client_reads_its_own_write_from_a_lagging_coordinator(role):
    with after_creating("writer", headers(role, CREATED_AT - 1), headers(role, CREATED_AT)) as client:
        assert client.show_region("x").state == "ready"


def test_follower_that_stays_behind_causes_a_temporary_error():
    with after_creating("writer", headers("follower", 1)) as client, pytest.raises(WeftError) as failure:
        client.show_region("x", timeout=0.3)
    assert failure.value.temporary


@pytest.mark.parametrize("later", [headers("writer", 1), headers(None, 1), headers("follower", 1, "new")])
def test_shorter_log_of_a_writer_or_a_new_cluster_is_accepted(later):
    with after_creating("writer", later) as client, pytest.raises(RegionNotFound):
        client.show_region("x")


def test_error_names_the_journal_rather_than_a_dead_follower():
    def handle(request):
        if request.url.host == "b":
            raise httpx.ConnectError("no route")
        refusal = {"code": "UNAVAILABLE", "error": "the journal cannot be read", "fields": {"reason": "journal"}}
        return httpx.Response(503, headers=headers("isolated", 1) | {"weft-coordinators": f"{A} {B}"}, json=refusal)

    clock = SimpleNamespace(time_s=0.0, now_s=lambda: clock.time_s)
    clock.sleep = lambda duration_s: setattr(clock, "time_s", clock.time_s + duration_s)
    for timeout in range(1, 8):  # So that either coordinator is asked last.
        http = SyncHttpxHttp(A, B, transport=httpx.MockTransport(handle))
        with (
            Client(token="t", http=http, clock=clock, timeout=timeout) as client,
            pytest.raises(WeftError, match="journal"),
        ):
            client.plan_region(name="x", size_bytes=1)
