"""Fault statistics of the native core as a Python structure."""

from weft.dataplane.stats import FaultStats


def test_unknown_numbers_become_counters() -> None:
    stats = FaultStats.from_native(
        {
            "local_faults": 1,
            "remote_faults": 3,
            "median_latency_us": 40,
            "p99_latency_us": 90,
            "remote_miss_ratio": 0.75,
            "remote_histogram": [(64, 2), (128, 1)],
            "pages_ahead": 12,
        }
    )

    assert (stats.faults, stats.remote_miss_ratio, stats.median_latency_us) == (4, 0.75, 40)
    assert stats.remote_histogram == ((64, 2), (128, 1))
    assert stats.counters == {"pages_ahead": 12}


def test_no_latency_before_first_fault() -> None:
    stats = FaultStats.from_native(
        {
            "local_faults": 0,
            "remote_faults": 0,
            "median_latency_us": None,
            "p99_latency_us": None,
            "remote_miss_ratio": 0.0,
        }
    )

    assert (stats.median_latency_us, stats.p99_latency_us, stats.remote_miss_ratio) == (None, None, 0.0)
