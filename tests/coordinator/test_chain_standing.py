"""Which members count as working, given what each says."""

import pytest

from weft.api.chain import MemberState
from weft.coordinator.chain.blocks import first_marks
from weft.coordinator.chain.standing import judge_members
from weft.testing.chain_machines import new_chain

CHAIN = new_chain([f"http://m{number}:1" for number in range(4)])
NOW_MS = 1 << 40
HEALTHY = {"height": 9, "peer_count": 3, "is_writing": False, "has_failed_engine": False, "now_ms": NOW_MS}
SLOW, FAST = {"now_ms": NOW_MS - 600_000}, {"now_ms": NOW_MS + 31_000}

CASES = {
    "all work": ([{}, {}, {}, {}], {}, 1),
    "a small drift": ([{}, {"now_ms": NOW_MS + 29_000}, {}, {}], {}, 1),
    "a fast clock": ([{}, FAST, {}, {}], {1: "wrong clock"}, 0),
    "the judge's own clock": ([SLOW, {}, {}, {}], {0: "wrong clock"}, 0),
    "two wrong clocks still write": ([{}, {}, SLOW, FAST], {2: "wrong clock", 3: "wrong clock"}, 0),
    "a wrong clock and two offline": ([{}, SLOW, None, None], {1: "wrong clock"}, -1),
    "one accuser is not enough": ([{}, {"lying": {2}, "mistimed": {3}}, {}, {}], {}, 1),
    "two accusers are": ([{"lying": {3}}, {"lying": {3}}, {}, {}], {3: "false blocks"}, 0),
    "a liar that hides": ([{"lying": {3}}, {"lying": {3}}, {}, None], {3: "false blocks"}, 0),
    "a clock that is reported falsely": ([{"mistimed": {3}}, {"mistimed": {3}}, {}, {}], {3: "wrong clock"}, 0),
    "one that accuses all": ([{}, {"lying": {0, 2, 3}}, {}, {}], {1: "rejects valid blocks"}, 0),
    "one that only fetches blocks": ([{}, {}, {"is_syncing": True, "height": 8}, {}], {}, 0),
    "no engine": ([{}, {}, {"has_failed_engine": True, "peer_count": 0}, {}], {2: "failing engine"}, 0),
}


@pytest.mark.parametrize(("said", "troubles", "failures_left"), CASES.values(), ids=CASES)
def test_only_working_members_may_fail(said, troubles, failures_left):
    common = HEALTHY | {"chain_id": CHAIN.chain_id, "is_syncing": False, "mistimed": frozenset(), "lying": frozenset()}
    states = [None if one is None else MemberState(member=number, **common | one) for number, one in enumerate(said)]
    status = judge_members(CHAIN, first_marks(CHAIN), states, states[0], term=1)
    assert {number: one.trouble for number, one in enumerate(status.members) if one.trouble} == troubles
    assert status.failures_left == failures_left
