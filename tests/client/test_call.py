"""One call to the coordinator: its request, its retries, and the error it raises."""

import random

import pytest

from tests.client.fakes import FakeClock, ScriptedHttp, answer, perform, refusal, region_body
from weft import __version__
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import run
from weft.api.client.interfaces import Response
from weft.api.errors import NO_SUCH_FIELD, Family, envelope
from weft.api.route import LONG_REQUEST_MS_MAX
from weft.client import Client
from weft.model.errors import (
    CapacityExceeded,
    ClusterNotFound,
    Disconnected,
    Failed,
    LenderSilent,
    PrimaryUnhealthy,
    RegionNotFound,
    TimedOut,
    Unavailable,
    Unreachable,
    WeftError,
)


def test_call_builds_request_from_route() -> None:
    http = ScriptedHttp(answer({"status": "deleting", "name": "a b"}))

    perform(CoordinatorApi("token").delete_region("a b/c", force=True), http)

    [request] = http.requests
    assert (request.method, request.target) == ("DELETE", "/regions/a%20b%2Fc?force=1")
    assert request.headers["weft-path"] == "/regions/a%20b%2Fc"
    assert request.headers["authorization"] == "Bearer token"
    assert len(request.headers["weft-request-id"]) == 16
    assert request.body is None


@pytest.mark.parametrize(
    ("response", "kind", "sentence"),
    [
        (refusal("REGION_NOT_FOUND", "no region x", 404, region="x"), RegionNotFound, "no region x"),
        (answer({"detail": "no cluster", "code": "CLUSTER_NOT_FOUND"}, 404), ClusterNotFound, "no cluster"),
        (refusal("SOMETHING_NEWER", "of a later version", 409), Failed, "of a later version"),
        (Response(status=404, headers={}, body=b"<html>nginx</html>"), Failed, "not a Weft coordinator"),
        (Response(status=200, headers={}, body=b'{"name": "\xff"}'), Failed, "unexpected response to"),
        (Response(status=404, headers={}, body=b'{"error": "\xff", "code": "X"}'), Failed, "not a Weft coordinator"),
        (answer({"name": 1}), Failed, "unexpected response to"),
    ],
)
def test_refusal_raises_class_of_its_code(response: Response, kind: type, sentence: str) -> None:
    with pytest.raises(kind, match=sentence):
        perform(CoordinatorApi().region("x"), ScriptedHttp(response))


@pytest.mark.parametrize(
    ("code", "words"), [("INVALID_FIELD", NO_SUCH_FIELD), ("ROUTE_NOT_FOUND", "there is no route /x")]
)
def test_refusal_names_versions_that_differ(code: str, words: str) -> None:
    def refused(headers: dict[str, str]) -> str:
        body = refusal(code, words, 404).body
        with pytest.raises(WeftError) as error:
            perform(CoordinatorApi().region("x"), ScriptedHttp(Response(status=404, headers=headers, body=body)))
        return str(error.value)

    assert refused({"weft-version": __version__}) == words
    assert f"the coordinator runs 9.1 of Weft, and this program {__version__}" in refused({"weft-version": "9.1"})
    assert "the coordinator runs an older version of Weft" in refused({})


def test_error_has_fields_of_refusal() -> None:
    http = ScriptedHttp(refusal("CAPACITY_EXCEEDED", "too large", 409, wanted_bytes=8, free_bytes=4))

    with pytest.raises(CapacityExceeded) as refused:
        perform(CoordinatorApi().plan_region("x", 8), http)

    assert (refused.value.wanted_bytes, refused.value.free_bytes) == (8, 4)


def test_request_with_unknown_outcome_keeps_its_id() -> None:
    http = ScriptedHttp(Disconnected("cut"), TimedOut("slow"), answer(region_body()))

    perform(CoordinatorApi().plan_region("scratch", 4 << 20), http)

    assert len({request.headers["weft-request-id"] for request in http.requests}) == 1


def test_retry_after_temporary_refusal_gets_new_id() -> None:
    http = ScriptedHttp(refusal("UNAVAILABLE", "not now", 503), answer(region_body()))

    perform(CoordinatorApi().plan_region("scratch", 4 << 20), http)

    assert len({request.headers["weft-request-id"] for request in http.requests}) == 2


def test_pauses_grow_until_deadline() -> None:
    clock = FakeClock()
    http = ScriptedHttp(*[Unreachable("down") for _ in range(100)])

    with pytest.raises(Unreachable):
        perform(CoordinatorApi(timeout_s=10).region("x"), http, clock)

    assert clock.at_s <= 1010
    assert clock.slept_s[0] <= 0.05
    assert max(clock.slept_s) <= 2.0
    assert 8 <= len(http.requests) <= 20


def test_callers_retry_at_different_times() -> None:
    def pauses(rng: int) -> list[float]:
        clock = FakeClock()
        with pytest.raises(Unreachable):
            run(
                CoordinatorApi(timeout_s=10).region("x"),
                ScriptedHttp(*[Unreachable("down") for _ in range(100)]),
                clock,
                random.Random(rng),
            )
        return clock.slept_s

    first, other = pauses(1), pauses(2)
    assert not set(first) & set(other)
    assert all(0.5 * min(0.05 * 2**attempt, 2.0) <= pause_s for attempt, pause_s in enumerate(first))


def test_permanent_error_is_not_retried() -> None:
    http = ScriptedHttp(refusal("REGION_NOT_FOUND", "no region x", 404))

    with pytest.raises(RegionNotFound):
        perform(CoordinatorApi().region("x"), http)

    assert len(http.requests) == 1


def test_request_timeout_is_limited_by_deadline() -> None:
    http = ScriptedHttp(answer(region_body()))

    perform(CoordinatorApi(timeout_s=0.5).region("x"), http)

    assert http.timeouts_s == [0.5]


def test_long_request_may_exceed_timeout() -> None:
    http = ScriptedHttp(*[refusal("DA_PRIMARY_UNHEALTHY", "it is out", 409)] * 10)

    with pytest.raises(PrimaryUnhealthy):
        Client(http=http, clock=FakeClock(), timeout=0.5).reconcile()  # type: ignore[arg-type]

    assert http.timeouts_s[0] == 0.5 + LONG_REQUEST_MS_MAX / 1_000


def test_gateway_error_503_is_retried() -> None:
    http = ScriptedHttp(Response(status=503, headers={}, body=b"busy"), answer(region_body()))

    assert perform(CoordinatorApi().region("scratch"), http).name == "scratch"


def test_attach_retries_while_lender_is_silent() -> None:
    silent = refusal("LENDER_SILENT", "b did not confirm", 503, nodes=["b"])
    clock = FakeClock()
    http = ScriptedHttp(answer(region_body()), *[silent] * 100)

    with pytest.raises(LenderSilent, match="b did not confirm"):
        perform(CoordinatorApi().attach("scratch", "exclusive", "me"), http, clock)

    assert http.targets[1] == "POST /regions/scratch/attachments"
    assert Unavailable.temporary


@pytest.mark.parametrize("family", [Family.WEFT, Family.CLUSTER, Family.POOLS, Family.STORAGE])
def test_journal_failure_is_retried_under_same_id(family: Family) -> None:
    unknown = answer(envelope(Unavailable("nothing can be written now", reason="journal"), family), 503)
    http = ScriptedHttp(unknown, answer(region_body()))

    perform(CoordinatorApi().plan_region("scratch", 4 << 20), http)

    first, second = (request.headers["weft-request-id"] for request in http.requests[:2])
    assert first == second


def test_gateway_error_502_is_retried_under_same_id() -> None:
    http = ScriptedHttp(Response(status=502, headers={}, body=b"bad gateway"), answer(region_body()))

    perform(CoordinatorApi().plan_region("scratch", 4 << 20), http)

    first, second = (request.headers["weft-request-id"] for request in http.requests[:2])
    assert first == second


NOT_YET = refusal("DA_NOT_AVAILABLE_YET", "position 7 is committed, and no layer holds it", 504, position=7)
NO_LAYER = refusal("DA_UNAVAILABLE", "no availability layer can accept a write now, and nothing was done", 503)
BUSY = refusal("UNAVAILABLE", "5000 commands are already queued", 503, reason="busy")
STOPPING = refusal("UNAVAILABLE", "the coordinator is stopping", 503, reason="stopping")


def test_unavailable_commit_is_retried_under_same_id() -> None:
    http = ScriptedHttp(NOT_YET, NOT_YET, answer(region_body()))

    perform(CoordinatorApi().plan_region("scratch", 4 << 20), http)

    assert len({request.headers["weft-request-id"] for request in http.requests}) == 1


@pytest.mark.parametrize(
    "lost", [Disconnected("cut"), TimedOut("slow"), NOT_YET, Response(status=502, headers={}, body=b"")]
)
@pytest.mark.parametrize("undecided", [Unreachable("down"), BUSY, STOPPING, NO_LAYER])
def test_id_is_kept_until_outcome_is_known(lost: Response | WeftError, undecided: Response | WeftError) -> None:
    http = ScriptedHttp(lost, undecided, undecided, answer(region_body()))

    perform(CoordinatorApi().plan_region("scratch", 4 << 20), http)

    assert len({request.headers["weft-request-id"] for request in http.requests}) == 1


def test_request_after_known_outcome_gets_new_id() -> None:
    silent = refusal("LENDER_SILENT", "b did not confirm", 503, nodes=["b"])
    http = ScriptedHttp(answer(region_body()), Disconnected("cut"), silent, *[silent] * 100)

    with pytest.raises(LenderSilent):
        perform(CoordinatorApi().attach("scratch", "exclusive", "me"), http)

    _, first, second, third, fourth, *_ = (request.headers["weft-request-id"] for request in http.requests)
    assert first == second
    assert len({second, third, fourth}) == 3
