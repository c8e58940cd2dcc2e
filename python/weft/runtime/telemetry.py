"""Metrics as Prometheus text, and structured log lines as JSON on stderr.

Each metric is registered once, with its help text. A log line has the time, the level, a short phrase, and facts as
fields, such as the request id. It never has a secret.
"""

import json
import logging
import traceback
from bisect import bisect_left
from collections.abc import Callable, Mapping
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TextIO

# Only a server whose metrics are requested imports the library.
if TYPE_CHECKING:
    from prometheus_client.core import Metric as Family

Labels = tuple[str, ...]

PROMETHEUS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
SERIES_MAX: Final = 1_024
"""The most series per metric. More would mean that a label has a new value for each request, which is a bug."""

REPEATED_MAX: Final = 10
"""How often a message that any client can cause is logged in a minute: enough to see who sends what, and a log that a
broken client cannot fill."""

PLACEMENT_BOUNDS_S: Final = (0.000_1, 0.000_5, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0)
"""The node API allows a placement a tenth of a second; most take a few microseconds per pool."""


class Counter:
    """A counter, with one value per combination of labels."""

    def __init__(self, name: str, help_text: str, labels: Labels) -> None:
        self.name, self.help_text, self.labels = name, help_text, labels
        self.values: dict[Labels, float] = {} if labels else {(): 0}

    def add(self, amount: float = 1, /, *labels: str) -> None:
        """Add to the value for these labels."""
        seen = self.values.get(labels)
        if seen is None:
            assert len(labels) == len(self.labels), f"{self.name} is labelled by {self.labels}"
            if len(self.values) >= SERIES_MAX:
                labels = ("other",) * len(self.labels)
            seen = self.values.get(labels, 0)
        self.values[labels] = seen + amount

    def forget(self, index: int, label: str) -> None:
        """Remove all series whose label at index `index` has this value, because the thing it names is gone."""
        self.values = {labels: count for labels, count in self.values.items() if labels[index] != label}

    def family(self) -> Family:
        """Its samples."""
        from prometheus_client.core import CounterMetricFamily

        family = CounterMetricFamily(self.name, self.help_text, labels=self.labels)
        for labels, count in sorted(self.values.items()):
            family.add_metric(labels, count)
        return family


class Histogram:
    """A histogram: counts of values per bucket, and their sum."""

    def __init__(self, name: str, help_text: str, bounds: tuple[float, ...]) -> None:
        assert list(bounds) == sorted(set(bounds)), "bounds grow"
        self.name, self.help_text, self.bounds = name, help_text, bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def add(self, value: float) -> None:
        """Add a value."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value

    def family(self) -> Family:
        """Its samples, in which each bucket includes the smaller ones."""
        from prometheus_client.core import HistogramMetricFamily

        bounds = [repr(float(bound)) for bound in self.bounds] + ["+Inf"]
        buckets = list(zip(bounds, accumulate(self.counts), strict=True))
        return HistogramMetricFamily(self.name, self.help_text, buckets=buckets, sum_value=self.total)


class Gauges:
    """Values per combination of labels, read when metrics are requested. At most `SERIES_MAX` are shown."""

    def __init__(self, name: str, help_text: str, labels: Labels, read: Callable[[], Mapping[Labels, float]]) -> None:
        self.name, self.help_text, self.labels, self.read = name, help_text, labels, read

    def family(self) -> Family:
        """Its samples."""
        from prometheus_client.core import GaugeMetricFamily

        family = GaugeMetricFamily(self.name, self.help_text, labels=self.labels)
        for labels, value in sorted(self.read().items())[: SERIES_MAX + 1]:
            family.add_metric(labels, value)
        return family


Metric = Counter | Histogram | Gauges


class _Scrape(NamedTuple):
    """The metrics of one request, as a collector of `prometheus_client`."""

    metrics: list[Metric]

    def collect(self) -> list[Family]:
        return [metric.family() for metric in self.metrics]


class Metrics:
    """The metrics of one process."""

    def __init__(self) -> None:
        self._metrics: dict[str, Metric] = {}

    def counter(self, name: str, help_text: str, labels: Labels = ()) -> Counter:
        """Register a counter. Its name ends in `_total`, after the unit if it has one."""
        assert name.endswith("_total"), f"prometheus_client would rename {name}"
        counter = Counter(name, help_text, labels)
        self._register(counter)
        return counter

    def histogram(self, name: str, help_text: str, bounds: tuple[float, ...]) -> Histogram:
        """Register a histogram. Its name ends in its unit."""
        histogram = Histogram(name, help_text, bounds)
        self._register(histogram)
        return histogram

    def gauge(self, name: str, help_text: str, read: Callable[[], float]) -> Gauges:
        """Register a gauge that is read by calling `read`."""
        return self.gauges(name, help_text, (), lambda: {(): read()})

    def gauges(self, name: str, help_text: str, labels: Labels, read: Callable[[], Mapping[Labels, float]]) -> Gauges:
        """Register a gauge with labels. One call of `read` returns all values."""
        gauges = Gauges(name, help_text, labels, read)
        self._register(gauges)
        return gauges

    def text(self, without: tuple[str, ...] = ()) -> str:
        """All metrics in the Prometheus text format, sorted by name, except those with a prefix in `without`."""
        from prometheus_client import generate_latest

        shown = [metric for name, metric in sorted(self._metrics.items()) if not name.startswith(without)]
        return generate_latest(_Scrape(shown)).decode()

    def _register(self, metric: Metric) -> None:
        assert metric.name not in self._metrics, f"{metric.name} is registered once"
        self._metrics[metric.name] = metric


class Log:
    """Writes structured log lines. The clock is an argument, so that the simulator's lines have simulated times."""

    def __init__(self, stream: TextIO, now_ms: Callable[[], int], **always: Any) -> None:
        self._stream = stream
        self._now_ms = now_ms
        self._always = always
        self._repeated: dict[str, tuple[int, int]] = {}
        """For each limited message the minute in which it was last due, and how often."""

    def info(self, what: str, **fields: Any) -> None:
        """Log something that an operator may want to know."""
        self._write("info", what, fields)

    def warning(self, what: str, **fields: Any) -> None:
        """Log a problem after which the process goes on."""
        self._write("warning", what, fields)

    def limited_warning(self, what: str, *, counted_as: str | None = None, **fields: Any) -> None:
        """Log a problem that any client can cause, but not more than `REPEATED_MAX` times a minute.

        The first line of a later minute says how many were left out. A message that varies needs a fixed `counted_as`.
        """
        minute, kind = self._now_ms() // 60_000, counted_as or what
        logged_in, count = self._repeated.get(kind, (minute, 0))
        if logged_in != minute:
            if count > REPEATED_MAX:
                fields["left_out"] = count - REPEATED_MAX
            count = 0
        self._repeated[kind] = (minute, count + 1)
        if count < REPEATED_MAX:
            self.warning(what, **fields)

    def error(self, what: str, error: BaseException | None = None, **fields: Any) -> None:
        """Log an unexpected failure."""
        if error is not None:
            fields["exception"] = "".join(traceback.format_exception(error))
        self._write("error", what, fields)

    def _write(self, level: str, what: str, fields: dict[str, Any]) -> None:
        line = {"at_ms": self._now_ms(), "level": level, "event": what, **self._always, **fields}
        self._stream.write(json.dumps(line, default=str) + "\n")
        self._stream.flush()


class LogBridge(logging.Handler):
    """Passes log records of libraries that use `logging` to the structured log. Clients can cause their warnings."""

    def __init__(self, log: Log) -> None:
        super().__init__(logging.WARNING)
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        """Write one record."""
        error = record.exc_info[1] if record.exc_info else None
        if record.levelno >= logging.ERROR:
            self._log.error(record.getMessage(), error, logger=record.name)
        else:
            index = f"{record.pathname}:{record.lineno}"
            self._log.limited_warning(record.getMessage(), counted_as=index, logger=record.name)
