"""Times one operation of Weft and its alternative, and counts the requests and bytes of Weft's."""

import re
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

import weft
from benches.rounds import ROUNDS, loopback_bytes, paired
from weft.api.client.interfaces import Request

Operation = Callable[[], object]

_ROUND_S = 0.2
_REPEATS_MAX = 1_000
_REQUESTS = re.compile(r'^weft_http_requests_total\{operation="(?!beat"|show_metrics").*\} (\S+)$', re.MULTILINE)


class Case(NamedTuple):
    """Two ways to do the same. Both can be repeated. `other` names the second."""

    name: str
    other: str
    weft: Operation
    alternative: Operation


@dataclass
class Result:
    """For each round, the means of one operation."""

    name: str
    other: str
    weft_s: list[float] = field(default_factory=list)
    alternative_s: list[float] = field(default_factory=list)
    requests: list[float] = field(default_factory=list)
    moved_bytes: list[float] = field(default_factory=list)

    @property
    def ratio(self) -> float:
        return paired(self.weft_s, self.alternative_s)

    def __str__(self) -> str:
        weft_ms, other_ms = (1_000 * statistics.median(times) for times in (self.weft_s, self.alternative_s))
        requests, moved_bytes = statistics.median(self.requests), statistics.median(self.moved_bytes)
        figures = f"{self.ratio:8.1f}{weft_ms:11.3f}{other_ms:11.3f}{requests:10.1f}{moved_bytes:14,.0f}"
        return f"{figures}  {self.name} [{self.other}]"


HEADING = f"{'ratio':>8}{'Weft, ms':>11}{'other, ms':>11}{'requests':>10}{'bytes':>14}  operation [alternative]"


def compare(cluster: weft.Cluster, case: Case) -> Result:
    """Run both ways alternately. A round repeats each for a fifth of a second."""
    result = Result(case.name, case.other)
    repeats, other_repeats = _repeats(case.weft), _repeats(case.alternative)
    for _ in range(ROUNDS):
        requests, moved_bytes = _requests(cluster), loopback_bytes()
        result.weft_s.append(_mean_s(case.weft, repeats))
        result.moved_bytes.append((loopback_bytes() - moved_bytes) / repeats)
        result.requests.append((_requests(cluster) - requests) / repeats)
        result.alternative_s.append(_mean_s(case.alternative, other_repeats))
    return result


def _repeats(operation: Operation) -> int:
    operation()  # The first one imports modules and connects.
    return max(1, min(_REPEATS_MAX, int(_ROUND_S / _mean_s(operation, 1))))


def _mean_s(operation: Operation, repeats: int) -> float:
    began_s = time.perf_counter()
    for _ in range(repeats):
        operation()
    return (time.perf_counter() - began_s) / repeats


def _requests(cluster: weft.Cluster) -> float:
    """The requests that the coordinator has answered, of all processes and without heartbeats."""
    token = {"authorization": f"Bearer {cluster.coordinator._token()}"}  # noqa: SLF001
    request = Request(method="GET", target="/metrics", headers={"accept": "text/plain", **token}, body=None)
    counts = _REQUESTS.findall(cluster._http.send(request, 10).body.decode())  # noqa: SLF001
    if not counts:
        raise SystemExit("the coordinator's /metrics has no weft_http_requests_total")
    return sum(map(float, counts))
