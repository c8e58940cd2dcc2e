"""The block-based set of ordered keys behaves like a sorted list."""

from hypothesis import given, settings
from hypothesis import strategies as st

from weft.ledger.core import sorted_table
from weft.ledger.core.sorted_table import OrderedKeys

KEYS = st.integers(0, 400).map(lambda number: f"{number:03}")


@given(st.sets(KEYS), st.lists(st.tuples(KEYS, st.booleans())))
@settings(max_examples=200, deadline=None)
def test_keys_after_a_key_match_sorted_list(first: set[str], steps: list[tuple[str, bool]]) -> None:
    expected, keys = set(first), OrderedKeys(first)
    for key, reads in steps:
        if key in expected:
            keys.remove(key)
        else:
            keys.add(key)
        expected ^= {key}
        assert len(keys) == len(expected)
        if reads:
            assert list(keys.after(key)) == sorted(other for other in expected if other > key)
    assert list(keys.after("")) == sorted(expected)


def test_blocks_stay_small_after_many_insertions() -> None:
    keys = OrderedKeys(f"{number:06}" for number in range(0, 20_000, 2))
    for number in range(1, 4_000, 2):
        keys.add(f"{number:06}")
        assert next(keys.after(f"{number - 1:06}")) == f"{number:06}"
    assert max(map(len, keys._blocks)) <= sorted_table._BLOCK_COUNT_MAX
    assert len(list(keys.after("003999"))) == 8_000
