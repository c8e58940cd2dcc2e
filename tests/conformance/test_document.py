"""The API answers valid and invalid requests, generated from the OpenAPI document, as the document says.

The application runs in this process with a journal in memory. Half of the requests name existing things, to test more
than 404. The clock advances by a minute at each reading, so that requests which wait for news are answered at once.
"""

import asyncio
import io
import json
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from schemathesis import GenerationMode
from schemathesis.checks import not_a_server_error
from schemathesis.core.parameters import ParameterLocation
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    negative_data_rejection,
    response_headers_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from harness.fakes import SECRET, CountingRandom, FakeClock
from tests.api_client import ApiClient, FakeLender
from weft.api.openapi import describe
from weft.api.routes import ROUTES, Route
from weft.coordinator.limits import Limits
from weft.ledger.journal import MemoryJournal
from weft.runtime.telemetry import Log
from weft.testing.coordinators import make_coordinator

SEED = 7
# The number of valid and of invalid requests for each route. `make sim` runs the longer form.
EXAMPLES, EXAMPLES_LONG = 3, 20
# No request waits; exceeding this means a defect.
DEADLINE_S = 20.0
CONTENT = "1" * 64
DOCUMENT = schemathesis.openapi.from_dict(json.loads(json.dumps(describe(ROUTES, "0.0.0"))))
# An invalid request can also be too large. Schemathesis does not count 413 as a rejection.
REJECTION = DOCUMENT.config.checks.negative_data_rejection
REJECTION.expected_statuses = [*REJECTION.expected_statuses, "413"]


def reject_undocumented_server_errors(context: Any, response: Any, case: Any) -> None:
    """Accept 503 and 504 where the document has them, because they mean that something is unavailable now."""
    documented = case.operation.definition.raw["responses"]
    if response.status_code not in (503, 504) or str(response.status_code) not in documented:
        not_a_server_error(context, response, case)


CHECKS = [
    reject_undocumented_server_errors,
    status_code_conformance,
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
]


def has_invalid_path(case: Any) -> bool:
    """Return whether the invalid part of a request is its path."""
    path = case.meta.components.get(ParameterLocation.PATH)
    return path is not None and path.mode.is_negative


class LeapingClock(FakeClock):
    """A clock that advances by a minute at each reading."""

    def monotonic_ms(self) -> int:
        self.ms += 60_000
        return self.ms


class PopulatedCoordinator:
    """A coordinator with one resource of each kind, called from outside its event loop."""

    def __init__(self) -> None:
        clock, log = LeapingClock(), io.StringIO()
        self.runner = asyncio.Runner()
        self.coordinator = make_coordinator(
            MemoryJournal(),
            clock,
            CountingRandom(),
            Log(log, clock.now_ms),
            secret=SECRET,
            name="test",
            home=False,
            limits=Limits(sweep_ms=3_600_000),
        )
        self.runner.run(self.coordinator.start())
        self.client = ApiClient(self.coordinator, clock, log)
        self.known: dict[str, str] = {}
        self.populate()

    def populate(self) -> None:
        """Create one resource of each kind, unless it still exists."""
        self.known = self.runner.run(self._populate())

    async def _populate(self) -> dict[str, str]:
        client = self.client
        lender = FakeLender(client, "a", lend_stripes=8)
        await client("POST", "/cluster", {"name": "c"})
        pool = {"node_id": "a", "machine_id": "m", "address": "http://10.0.0.1:9200", "pools": ["p"]}
        await client("POST", "/v2/nodes/register", pool)
        await client("POST", "/nodes/a/resume")
        await client("POST", "/nodes/a/endpoint", {"transport_type": "tcp", "tcp_addr": "10.0.0.1", "tcp_port": 50051})
        slots = {"pool_id": "p", "ready": True, "slots_free": 9, "slots_total": 9, "models_available": ["m"]}
        await client("POST", "/v2/nodes/a/heartbeat", {"pools": [slots]})
        await client("POST", "/node/a/stats", {"cpu_free": 1, "ram_free_mb": 1})
        await client("POST", "/object/register", {"hash": CONTENT, "size": 1})
        await client("POST", "/regions", {"name": "r", "size_bytes": 1})
        placed = await client("POST", "/v2/placements", {})
        return {
            "node_id": lender.node_id,
            "hash": CONTENT,
            "name": "r",
            "gpa": "0x0",
            "placement_id": placed.json().get("placement_id", "p" + "0" * 16),
        }

    def ask(self, case: Any) -> httpx.Response:
        """Send a generated request and return the answer."""
        given = case.as_transport_kwargs(base_url="http://coordinator")
        request = self.client.http.build_request(
            given["method"],
            given["url"],
            params=given.get("params") or None,
            headers=dict(given["headers"] or {}),
            json=given.get("json"),
            content=given.get("data"),
        )
        if request.url.path == "/events":
            # A stream that follows the log ends only with its caller, and this caller waits for its end.
            asked = request.url.params.get_list("follow")
            if not asked or asked[-1].lower() in ("true", "1"):
                request.url = request.url.copy_set_param("follow", "false")
        return self.runner.run(asyncio.wait_for(self.client.http.send(request), DEADLINE_S))

    def close(self) -> None:
        self.runner.run(self.client.http.aclose())
        self.runner.run(self.coordinator.stop())
        self.runner.close()


@pytest.fixture(scope="module")
def coordinator() -> Iterator[PopulatedCoordinator]:
    made = PopulatedCoordinator()
    yield made
    made.close()


@pytest.mark.parametrize("examples", [EXAMPLES, pytest.param(EXAMPLES_LONG, marks=pytest.mark.long)])
@pytest.mark.parametrize("mode", list(GenerationMode), ids=lambda mode: mode.value)
@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.operation)
def test_answers_match_openapi_document(
    coordinator: PopulatedCoordinator, route: Route, mode: GenerationMode, examples: int
) -> None:
    operation = DOCUMENT[route.path][route.method]
    checks = [*CHECKS, negative_data_rejection] if mode.is_negative else CHECKS

    @seed(SEED)
    @settings(
        max_examples=examples,
        database=None,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=operation.as_strategy(mode), known=st.booleans())
    def check(case: Any, known: bool) -> None:
        if known:
            coordinator.populate()
        if known and not has_invalid_path(case):
            case.path_parameters = {
                name: coordinator.known.get(name, value) for name, value in (case.path_parameters or {}).items()
            }
        case.validate_response(coordinator.ask(case), checks=checks)

    check()
