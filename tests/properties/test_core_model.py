"""Compares the core with a simple model of nodes, endpoints, objects and replicas, in batches of any size.

Several random commands are decided in one batch, so each sees the uncommitted effects of those before it. The model
takes them one by one. Both must accept or refuse the same commands, and have the same tables after each batch. At the
end, the replayed log must give the same digest as the current state.
"""

from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from harness.core import CoreHarness, register_node, replay
from weft.ledger.core.state import state_digest
from weft.model.commands import (
    AdmitBeat,
    Command,
    DeleteObject,
    DestroyCluster,
    FoundCluster,
    GiveUpNode,
    MarkHealed,
    MarkMissing,
    RegisterEndpoint,
    RegisterObject,
    RemoveNode,
    ReportReplicas,
)
from weft.model.endpoint import RdmaHalf, TcpHalf
from weft.model.errors import WeftError
from weft.model.ids import Incarnation, NodeId
from weft.model.node import NodeStatus
from weft.model.object import ObjectHash

NODES = st.sampled_from([NodeId(name) for name in "abc"])
OBJECTS = st.sampled_from([ObjectHash(digit * 64) for digit in "01"])
INCARNATIONS = st.sampled_from([Incarnation(1), Incarnation(2)])
TCP = st.builds(lambda port: TcpHalf(address="10.0.0.1", port=port), st.integers(1, 3))
RDMA = st.builds(lambda number: RdmaHalf(queue_pair=number, lid=0, gid=bytes(16), packet_sequence=1), st.integers(1, 3))
COMMANDS = st.one_of(
    st.just(FoundCluster(name="c", nodes=())),
    st.builds(lambda node_id: register_node(node_id), NODES),
    st.builds(lambda node_id: register_node(node_id), NODES),
    st.builds(lambda node_id: RemoveNode(node_id=node_id), NODES),
    st.builds(lambda node_id, incarnation: AdmitBeat(node_id=node_id, incarnation=incarnation), NODES, INCARNATIONS),
    st.builds(lambda node_id, incarnation: GiveUpNode(node_id=node_id, incarnation=incarnation), NODES, INCARNATIONS),
    st.builds(lambda node_id, half: RegisterEndpoint(node_id=node_id, half=half), NODES, TCP | RDMA),
    st.builds(
        lambda one, size, wanted: RegisterObject(object_hash=one, size_bytes=size, replicas_wanted=wanted),
        OBJECTS,
        st.integers(0, 2),
        st.integers(1, 3),
    ),
    st.builds(lambda one: DeleteObject(object_hash=one), OBJECTS),
    st.builds(lambda one, node_id: MarkMissing(object_hash=one, node_id=node_id), OBJECTS, NODES),
    st.builds(lambda one, node_id: MarkHealed(object_hash=one, node_id=node_id), OBJECTS, NODES),
    st.builds(
        lambda node_id, incarnation, held, gone: ReportReplicas(
            node_id=node_id, incarnation=incarnation, held=tuple(held), gone=tuple((one, "corrupt") for one in gone)
        ),
        NODES,
        INCARNATIONS,
        st.lists(OBJECTS, max_size=2),
        st.lists(OBJECTS, max_size=2),
    ),
)


class ModelNode:
    """The model's record of a node."""

    def __init__(self) -> None:
        self.incarnation: Incarnation | None = None
        self.retired: set[Incarnation] = set()
        self.offline = False


class Model:
    """The tables as plain dictionaries. `take` returns whether a command is accepted."""

    def __init__(self) -> None:
        self.founded = False
        self.nodes: dict[NodeId, ModelNode] = {}
        self.endpoints: dict[NodeId, dict[str, Any]] = {}
        self.objects: dict[ObjectHash, tuple[int, int]] = {}
        self.copies: dict[ObjectHash, set[NodeId]] = {}
        # Removed nodes that may still have a copy on their disk.
        self.left: dict[ObjectHash, set[NodeId]] = {}
        self.deleting: set[ObjectHash] = set()

    def take(self, command: Command) -> bool:
        taken = self._take(command)
        for one in [one for one in self.deleting if not self.copies.get(one) and not self.left.get(one)]:
            # A deleted object vanishes with its last copy.
            self.deleting.discard(one)
            self.objects.pop(one, None)
            self.copies.pop(one, None)
            self.left.pop(one, None)
        return taken

    def _take(self, command: Command) -> bool:
        match command:
            case FoundCluster():
                before, self.founded = self.founded, True
                return not before
            case DestroyCluster():
                before, self.founded = self.founded, False
                if before:
                    for table in (self.nodes, self.endpoints, self.objects, self.copies, self.left, self.deleting):
                        table.clear()  # type: ignore[attr-defined]
                return before
            case RegisterObject() if command.object_hash in self.deleting:
                if any(not self.nodes[node_id].offline for node_id in self.copies[command.object_hash]):
                    return False
                self.deleting.discard(command.object_hash)
                self.objects[command.object_hash] = (command.size_bytes, command.replicas_wanted)
                return True
            case DeleteObject():
                if command.object_hash not in self.objects:
                    return False
                if command.object_hash not in self.deleting:
                    self.deleting.add(command.object_hash)
                    held = self.copies[command.object_hash]
                    held -= {node_id for node_id in held if self.nodes[node_id].incarnation is None}
                return True
            case RegisterObject():
                size_bytes, wanted = self.objects.get(command.object_hash, (command.size_bytes, 0))
                self.objects[command.object_hash] = (size_bytes, max(wanted, command.replicas_wanted))
                self.copies.setdefault(command.object_hash, set())
                self.left.setdefault(command.object_hash, set())
                return True
            case MarkMissing():
                self._lose(command.object_hash, command.node_id)
                return True
            case MarkHealed():
                if command.object_hash not in self.objects or command.object_hash in self.deleting:
                    return False
                if command.node_id not in self.nodes:
                    return False
                self._gain(command.object_hash, command.node_id)
                return True
            case _:
                return self._take_of_node(command)

    def _gain(self, one: ObjectHash, node_id: NodeId) -> None:
        if one in self.objects:
            self.copies[one].add(node_id)
            self.left[one].discard(node_id)

    def _lose(self, one: ObjectHash, node_id: NodeId) -> None:
        if one in self.objects:
            self.copies[one].discard(node_id)
            self.left[one].discard(node_id)

    def _take_of_node(self, command: Any) -> bool:
        node_id = command.node.node_id if hasattr(command, "node") else command.node_id
        known_node = self.nodes.get(node_id)
        match command:
            case RemoveNode() if known_node is not None:
                del self.nodes[node_id]
                self.endpoints.pop(node_id, None)
                for one in [one for one, holders in self.copies.items() if node_id in holders]:
                    self._lose(one, node_id)
                    if known_node.incarnation is not None:
                        self.left[one].add(node_id)
                return True
            case AdmitBeat() if known_node is not None:
                if command.incarnation in known_node.retired:
                    return False
                if known_node.incarnation not in (None, command.incarnation):
                    known_node.retired.add(known_node.incarnation)  # type: ignore[arg-type]
                    self._end_queue_pairs(node_id)
                known_node.incarnation, known_node.offline = command.incarnation, False
                return True
            case GiveUpNode():
                if known_node is not None and known_node.incarnation == command.incarnation:
                    known_node.offline = True
                return True
            case RegisterEndpoint() if known_node is not None:
                endpoint = self.endpoints.setdefault(node_id, {"tcp": None, "rdma": None, "version": 0})
                kind = "tcp" if isinstance(command.half, TcpHalf) else "rdma"
                endpoint |= {kind: command.half, "preferred": kind, "version": endpoint["version"] + 1}
                return True
            case ReportReplicas():
                if known_node is not None and known_node.incarnation == command.incarnation:
                    for one in command.held:
                        self._gain(one, node_id)
                    for one, _ in command.gone:
                        if one not in command.held:
                            self._lose(one, node_id)
                return True
            case RemoveNode() | AdmitBeat() | RegisterEndpoint():
                return False
        if known_node is None and self.founded:
            self.nodes[node_id] = ModelNode()
            return True
        return False

    def _end_queue_pairs(self, node_id: NodeId) -> None:
        endpoint = self.endpoints.get(node_id)
        if endpoint is None or endpoint["rdma"] is None:
            return
        if endpoint["tcp"] is None:
            del self.endpoints[node_id]
        else:
            endpoint |= {"rdma": None, "preferred": "tcp", "version": endpoint["version"] + 1}


class CoreMachine(RuleBasedStateMachine):
    """Runs batches through the real core and the model."""

    def __init__(self) -> None:
        super().__init__()
        self.core = CoreHarness()
        self.model = Model()

    @rule(commands=st.lists(COMMANDS, min_size=1, max_size=6))
    def batch(self, commands: list[Command]) -> None:
        outcomes = self.core.execute_batch(*commands)
        for command, outcome in zip(commands, outcomes, strict=True):
            assert self.model.take(command) is not isinstance(outcome, WeftError), (command, outcome)

    @rule()
    def destroy(self) -> None:
        self.batch([DestroyCluster()])

    @invariant()
    def tables_match_model(self) -> None:
        state, model = self.core.state, self.model
        assert (state.cluster is not None) is model.founded
        assert {row.node_id: (row.incarnation, row.status is NodeStatus.OFFLINE) for row in state.nodes.values()} == {
            node_id: (known_node.incarnation, known_node.offline) for node_id, known_node in model.nodes.items()
        }
        assert {
            row.node_id: {"tcp": row.tcp, "rdma": row.rdma, "version": row.version, "preferred": row.preferred.value}
            for row in state.endpoints.values()
        } == model.endpoints
        assert {
            row.object_hash: (row.size_bytes, row.replicas_wanted, row.replicas) for row in state.objects.values()
        } == {one: (*sizes, tuple(sorted(model.copies[one]))) for one, sizes in model.objects.items()}
        assert {row.object_hash for row in state.objects.values() if row.deleting} == model.deleting

    def teardown(self) -> None:
        current = state_digest(self.core.state)
        assert state_digest(replay(self.core.log)) == current
        assert self.core.state.marks.sequence == sum(len(sealed.batch.entries) for sealed in self.core.log)


CoreMachine.TestCase.settings = settings(max_examples=200, stateful_step_count=20, deadline=None)
TestBooks = CoreMachine.TestCase
