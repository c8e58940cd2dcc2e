"""Metrics in the format of Prometheus, and log lines in JSON."""

import io
import json
import logging

import pytest

from weft.runtime.telemetry import REPEATED_MAX, SERIES_MAX, Log, LogBridge, Metrics


def test_metrics_are_sorted_with_help_and_type() -> None:
    metrics = Metrics()
    requests = metrics.counter("b_total", "Requests.", ("route",))
    metrics.gauge("a", "A number.", lambda: 1.5)
    requests.add(1, "x")
    requests.add(2, 'quote " and \\ and \n')
    assert metrics.text() == (
        "# HELP a A number.\n# TYPE a gauge\na 1.5\n"
        "# HELP b_total Requests.\n# TYPE b_total counter\n"
        'b_total{route="quote \\" and \\\\ and \\n"} 2.0\nb_total{route="x"} 1.0\n'
    )


def test_counter_without_labels_starts_at_zero() -> None:
    metrics = Metrics()
    metrics.counter("c_total", "Things.")
    assert "c_total 0.0\n" in metrics.text()


def test_excess_counter_series_are_combined() -> None:
    metrics = Metrics()
    counter = metrics.counter("c_total", "Things.", ("id",))
    for number in range(SERIES_MAX + 100):
        counter.add(1, str(number))
    assert counter.values["other",] == 100


def test_excess_gauge_series_are_combined() -> None:
    metrics = Metrics()
    ages = {(f"n{number:05}",): float(number) for number in range(SERIES_MAX + 100)}
    metrics.gauges("g", "Things.", ("id",), lambda: ages)
    assert metrics.text().count("\ng{") == SERIES_MAX + 1


def test_metric_name_is_unique() -> None:
    metrics = Metrics()
    metrics.counter("c_total", "Things.")
    with pytest.raises(AssertionError):
        metrics.gauge("c_total", "Again.", lambda: 0)


def test_log_entry_is_one_line_of_json() -> None:
    stream = io.StringIO()
    log = Log(stream, lambda: 5, process="test")
    log.info("a thing happened", request_id="r", path=logging)
    log.error("a thing broke", ValueError("why\nnot"))
    first, second = (json.loads(line) for line in stream.getvalue().splitlines())
    assert (first["at_ms"], first["level"], first["event"], first["process"]) == (5, "info", "a thing happened", "test")
    assert "ValueError: why\nnot" in second["exception"]


def test_warnings_of_libraries_appear_in_log() -> None:
    stream = io.StringIO()
    logger = logging.Logger("library")
    logger.addHandler(LogBridge(Log(stream, lambda: 0)))
    logger.info("not worth a line")
    logger.warning("careful")
    try:
        raise RuntimeError("no")
    except RuntimeError:
        logger.exception("failed")
    careful, failed = (json.loads(line) for line in stream.getvalue().splitlines())
    assert (careful["level"], careful["logger"]) == ("warning", "library")
    assert "RuntimeError: no" in failed["exception"]


def test_histogram_buckets_are_cumulative() -> None:
    metrics = Metrics()
    taken = metrics.histogram("weft_x_seconds", "How long.", (0.1, 0.5))
    for seconds in (0.25, 0.1, 4.0, 0.0):
        taken.add(seconds)
    assert metrics.text().splitlines()[1:] == [
        "# TYPE weft_x_seconds histogram",
        'weft_x_seconds_bucket{le="0.1"} 2.0',
        'weft_x_seconds_bucket{le="0.5"} 3.0',
        'weft_x_seconds_bucket{le="+Inf"} 4.0',
        "weft_x_seconds_count 4.0",
        "weft_x_seconds_sum 4.35",
    ]


def test_limited_warning_says_how_many_were_left_out() -> None:
    now_ms = 0
    stream = io.StringIO()
    log = Log(stream, lambda: now_ms)
    for _ in range(REPEATED_MAX + 5):
        log.limited_warning("again")
    now_ms = 60_000
    log.limited_warning("again")
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert len(lines) == REPEATED_MAX + 1
    assert lines[-1]["left_out"] == 5


def test_repeated_warning_of_a_library_is_limited() -> None:
    stream = io.StringIO()
    logger = logging.Logger("library")
    logger.addHandler(LogBridge(Log(stream, lambda: 0)))
    for number in range(REPEATED_MAX + 5):
        logger.warning("invalid request %d", number)
    logger.warning("something else")
    assert len(stream.getvalue().splitlines()) == REPEATED_MAX + 1
