"""How benchmarks judge their results by budgets, floors and other systems."""

import pytest
from benches import __main__ as benches
from benches import budgets, neighbours
from benches.peers import __main__ as peers
from benches.peers.timing import WALK_BYTES, Operation
from benches.rounds import Row


@pytest.mark.parametrize("budget", list(budgets.BUDGET_MS))
def test_exceeded_budget_is_flagged(budget: str) -> None:
    for took_ms, kept in ((budgets.BUDGET_MS[budget], True), (budgets.BUDGET_MS[budget] + 1.0, False), (0.1, True)):
        row = budgets.rows()[budget]
        row.weft.append(took_ms)
        assert row.kept is kept


def test_budgets_match_original_service() -> None:
    assert budgets.BUDGET_MS == {"register_ms": 5_000, "beat_ms": 1_000, "place_ms": 100}
    assert (budgets.NODES, budgets.BEAT_EVERY_S, budgets.PLACEMENTS_PER_S) == (50, 10.0, 1_000)


def test_p99_of_samples() -> None:
    assert budgets.p99([float(one) for one in range(1_000)]) == 990.0
    assert budgets.p99([7.0]) == 7.0


@pytest.mark.parametrize(("bound", "kept"), [("≤ 1.00", False), ("≥ 1.00", True), ("", None)])
def test_bound_applies_in_its_direction(bound: str, kept: bool | None) -> None:
    assert Row("x", "ms", bound, floor=[1.0, 1.0, 1.0], weft=[1.0, 2.0, 3.0]).kept is kept


def test_ratio_ignores_speed_changes_between_rounds() -> None:
    row = Row("x", "µs", "≤ 1.30", floor=[10.0, 20.0, 10.0, 10.0, 20.0], weft=[12.0, 24.0, 12.0, 25.0, 25.0])
    assert (row.ratio, row.kept) == (1.2, True)
    assert Row("x", "µs", "", floor=[10.0], weft=[12.0, 24.0, 12.0]).ratio == 1.2, (
        "a floor with one sample applies to all rounds"
    )


def parties_at(**p50_us: float) -> list[peers.Party]:
    """Return the floor, at 10 µs, and the named systems, each with one sample of every operation."""
    made = []
    for name, took in {"floor": 10.0, **p50_us}.items():
        party = peers.Party(name, dict)
        for line in peers.lines():
            party.samples[line.name] = [took]
        made.append(party)
    return made


@pytest.mark.parametrize(
    ("weft", "nixl", "missed"),
    [(12.0, 13.3, []), (13.1, 20.0, ["≤ 1.30 of the floor"]), (12.9, 12.8, ["behind NIXL"])],
)
def test_small_read_is_compared_with_floor_and_nixl(weft: float, nixl: float, missed: list[str]) -> None:
    assert peers.judge(peers.lines()[0], parties_at(Weft=weft, NIXL=nixl, redis=1.0))[1] == missed


def test_bulk_read_is_compared_with_all_measured_peers() -> None:
    bulk = next(line for line in peers.lines() if line.name == "read 64 MiB")
    assert peers.judge(bulk, parties_at(Weft=11.0, NIXL=12.0, redis=11.5)) == (pytest.approx(10 / 11), [])
    parties = parties_at(Weft=11.0, NIXL=12.0, redis=10.5)
    assert peers.judge(bulk, parties)[1] == ["behind redis"]
    parties[3].why_not = "not installed"
    assert peers.judge(bulk, parties)[1] == []


def test_peer_is_left_out_after_two_failures() -> None:
    calls = []

    def broken(_: object) -> dict[str, float]:
        calls.append(1)
        raise RuntimeError("no such\n  library")

    party = peers.Party("NIXL", broken)
    for _ in range(3):
        party.sample(peers.lines())
    assert (party.why_not, len(calls)) == ("no such library", 2)
    assert party.median(peers.lines()[0]) is None


def test_batch_is_compared_with_read_of_total_size() -> None:
    weft = parties_at(Weft=10.0)[1]
    batch = next(line for line in peers.lines() if line.name == "read sixteen 4 KiB")
    for took, count in ((13.0, 0), (13.5, 1)):
        weft.samples[batch.name] = [took]
        assert len(peers.batch_promise(weft, "cubic")) == count


def test_ranges_of_one_call_are_distinct() -> None:
    for index in (0, 1, 4_000, 16_383):
        offsets = Operation("read", 4096, 1, 16).offsets(index)
        assert len(set(offsets)) == 16
        assert all(0 <= offset <= WALK_BYTES - 4096 for offset in offsets)


def test_promises_for_neighbours_use_existing_samples() -> None:
    small = Row("allocated 4 KiB, hot", "µs", "", floor=[0.1], weft=[2.9])
    bulk = Row("allocated 64 KiB, hot", "GB/s", "", floor=[30.0], weft=[14.9])
    others = [Row(f"{name} 64 KiB, walk", "GB/s", "", floor=[30.0], weft=[1.0]) for name in ("allocated", "registered")]
    assert [row.kept for row in neighbours.promises([small, bulk, *others])] == [True, False]


def test_unknown_suite_is_refused_with_known_ones(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        benches.main(["paging", "neighbors"])
    assert "no suite is called neighbors; there are paging, threads" in capsys.readouterr().err
