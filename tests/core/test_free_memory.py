"""The order of lenders by free memory, compared with sorting all of them each time."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from harness.core import CoreHarness, register_node
from weft.ledger.core.state import Draft, State, View, by_free_memory
from weft.model.commands import AdmitBeat
from weft.model.ids import Incarnation, NodeId
from weft.model.stripes import STRIPE_BYTES


def slowly(view: View) -> list[str]:
    lenders = [node for node in view.nodes.values() if node.free_bytes >= STRIPE_BYTES]
    return [
        node.node_id for node in sorted(lenders, key=lambda node: (-(node.free_bytes // STRIPE_BYTES), node.node_id))
    ]


def order(view: View) -> list[str]:
    return [node.node_id for node in by_free_memory(view)]


@given(st.lists(st.lists(st.tuples(st.integers(0, 40), st.integers(0, 5)), max_size=12), max_size=6))
def test_order_follows_every_change(batches: list[list[tuple[int, int]]]) -> None:
    core = CoreHarness.with_cluster(*(register_node(f"n{number:02}", number % 5) for number in range(40)))
    for number in range(40):
        core.execute(AdmitBeat(node_id=NodeId(f"n{number:02}"), incarnation=Incarnation(1)))
    state: State = core.state
    assert order(state) == slowly(state)
    for batch in batches:
        draft = Draft(state)
        for number, stripes in batch:
            node_id = NodeId(f"n{number:02}")
            row = state.nodes.get(node_id)
            if stripes == 5:
                draft.nodes.remove(node_id)
            elif row is not None:
                draft.nodes.put(node_id, structs.replace(row, reserved_bytes=row.lend_bytes - stripes * STRIPE_BYTES))
            assert order(draft) == slowly(draft)
        state.merge(draft)
        assert order(state) == slowly(state)
