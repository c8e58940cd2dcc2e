"""Which nodes are left out when some cannot reach others."""

import pytest

from weft.ledger.core.reachability import Failure, cut_off
from weft.model.ids import NodeId


@pytest.mark.parametrize(
    ("failures", "lenders", "left_out"),
    [
        ("", "ab", ""),
        ("ab", "ab", "b"),  # The port of b is closed.
        ("ad bd cd", "abcd", "d"),
        ("da db dc", "abcd", "d"),  # d reaches no other, and its own port is open.
        ("bc cb", "abc", "bc"),  # Programs on either would miss the other.
        ("ab ba", "ab", "b"),  # Both ports are closed; the oldest stays.
        ("ab ba", "abc", "ab"),
        ("ac bc ad bd ca da cb db", "abcd", "dc"),  # Two halves that do not reach each other.
        ("ab cd", "abcd", "bd"),  # Two closed ports.
    ],
)
def test_nodes_that_are_left_reach_each_other(failures: str, lenders: str, left_out: str) -> None:
    said = [Failure(NodeId(source), NodeId(target)) for source, target in failures.split()]
    assert cut_off(said, [NodeId(one) for one in lenders], lambda node_id: ord(node_id)) == set(left_out)
