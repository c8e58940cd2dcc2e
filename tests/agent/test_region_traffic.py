"""A heartbeat has space for the traffic of only some regions."""

from weft.agent.region_traffic import RegionTraffic


def test_most_recently_used_regions_are_reported() -> None:
    traffic = RegionTraffic()
    counters = {"reads": 1} | {f"region_bytes:r{number}": 100 + number for number in range(1_000)}
    assert "region_bytes:r0" not in traffic.limited(counters)
    counters["region_bytes:r0"] += 1
    for _ in range(2):
        reported = traffic.limited(counters)
        assert (len(reported), reported["reads"], reported["region_bytes:r0"]) == (65, 1, 101)
