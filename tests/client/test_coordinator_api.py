"""Operations of several requests: finding or planning a region, and waiting until it is ready."""

from types import SimpleNamespace

import pytest

from tests.client.fakes import FakeClock, ScriptedHttp, answer, perform, refusal, region_body
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import Flow
from weft.api.client.interfaces import Request, Response
from weft.model.errors import BadArgument, NotSupported, RegionNotFound, RegionNotReady, RegionSealed, TimedOut
from weft.model.version import VERSION

ABSENT = refusal("REGION_NOT_FOUND", "no region scratch", 404)
MIB = 1 << 20


def test_existing_region_is_found() -> None:
    http = ScriptedHttp(answer(region_body()))

    assert perform(CoordinatorApi().find_or_plan_region("scratch", None), http).size_bytes == 4 * MIB
    assert http.targets == ["GET /regions/scratch"]


def test_missing_region_is_planned_with_size() -> None:
    http = ScriptedHttp(ABSENT, answer(region_body(state="planned"), 201))

    assert perform(CoordinatorApi().find_or_plan_region("scratch", 4 * MIB), http).state == "planned"
    assert http.targets == ["GET /regions/scratch", "POST /regions"]


def test_missing_region_without_size_is_error() -> None:
    with pytest.raises(RegionNotFound, match="pass a size"):
        perform(CoordinatorApi().find_or_plan_region("scratch", None), ScriptedHttp(ABSENT))


def test_refused_writer_learns_how_to_unseal() -> None:
    sealed = refusal("REGION_SEALED", "region 'scratch' is sealed", 409, region="scratch")
    with pytest.raises(RegionSealed, match=r"`region\.unseal\(\)` or `weft region unseal scratch`"):
        perform(CoordinatorApi().attach("scratch", "exclusive", "me"), ScriptedHttp(answer(region_body()), sealed))


def test_region_created_meanwhile_is_found() -> None:
    exists = refusal("REGION_EXISTS", "scratch exists", 409)
    http = ScriptedHttp(ABSENT, exists, answer(region_body()))

    assert perform(CoordinatorApi().find_or_plan_region("scratch", 4 * MIB), http).state == "ready"


def test_region_is_created_once_deleted_one_is_gone() -> None:
    deleting = answer(region_body(state="deleting"))
    http = ScriptedHttp(deleting, deleting, ABSENT, answer(region_body(state="planned"), 201))

    assert perform(CoordinatorApi().find_or_plan_region("scratch", 4 * MIB), http).state == "planned"
    assert http.targets == [*["GET /regions/scratch"] * 3, "POST /regions"]


def test_wait_for_deleted_region_is_limited() -> None:
    http = ScriptedHttp(*[answer(region_body(state="deleting"))] * 100)

    with pytest.raises(TimedOut, match="still exists after 1 s"):
        perform(CoordinatorApi(timeout_s=1).find_or_plan_region("scratch", 4 * MIB), http)


def test_region_of_other_size_is_refused() -> None:
    http = ScriptedHttp(answer(region_body()))

    with pytest.raises(BadArgument, match=r"exists with 4.0 MiB, not 8.0 MiB") as refused:
        perform(CoordinatorApi().find_or_plan_region("scratch", 8 * MIB), http)
    assert (refused.value.size_bytes, refused.value.wanted_bytes) == (4 * MIB, 8 * MIB)


def test_default_replicas_accept_any_region() -> None:
    http = ScriptedHttp(answer(region_body(replicas=2)))

    assert perform(CoordinatorApi().find_or_plan_region("scratch", 4 * MIB), http).replicas == 2


def test_planned_region_is_polled_until_ready() -> None:
    planned = answer(region_body(state="planned"))
    http = ScriptedHttp(planned, planned, answer(region_body()))

    assert perform(CoordinatorApi().ready_region("scratch"), http).state == "ready"
    assert http.targets == ["GET /regions/scratch", *["GET /regions/scratch?wait_ms=5000"] * 2]


def test_failed_region_reports_reason() -> None:
    http = ScriptedHttp(answer(region_body(state="failed", error="node a: no memory")))

    with pytest.raises(RegionNotReady, match="node a: no memory"):
        perform(CoordinatorApi().ready_region("scratch"), http)


def test_damaged_region_is_usable() -> None:
    http = ScriptedHttp(answer(region_body(state="damaged", lost_extents=[0])))

    assert perform(CoordinatorApi().ready_region("scratch"), http).state == "damaged"


def test_wait_for_region_is_limited_by_size() -> None:
    clock = FakeClock()

    def planned(request: Request) -> Response:
        clock.at_s += 5
        return answer(region_body(state="planned", size_bytes=500 * 1000 * 1000 * 100))

    with pytest.raises(TimedOut, match="160 s"):
        perform(CoordinatorApi().ready_region("scratch"), ScriptedHttp(*[planned] * 100), clock)
    assert clock.at_s == pytest.approx(1165, abs=6)


@pytest.mark.parametrize("field", ["seals", "wait_ms"])
def test_coordinator_without_a_field_is_named_with_both_versions(field: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def health() -> Flow[SimpleNamespace]:
        yield from ()
        return SimpleNamespace(version="0.4.9")

    monkeypatch.setattr(api := CoordinatorApi(), "health", health)
    request = api.publish("staged", "v") if field == "seals" else api.release_region("v", force=False)
    with pytest.raises(NotSupported, match=rf"runs Weft 0\.4\.9, .* this program {VERSION}"):
        perform(request, ScriptedHttp(refusal("INVALID_FIELD", "no such field", 422, field=field)))
