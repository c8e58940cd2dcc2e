"""Run the core's rules in tests, with a log and without a coordinator."""

from collections.abc import Iterable, Sequence

from harness.fakes import CountingRandom
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.dispatch import apply, decide
from weft.ledger.core.replay import close_batch, follow
from weft.ledger.core.state import Draft, State
from weft.ledger.journal import Journal
from weft.model.batch import Batch, Entry, SealedBatch, seal
from weft.model.commands import AdmitBeat, Command, FoundCluster, OpenLedger, OpenTerm, RegisterNode
from weft.model.constants import LedgerPolicy
from weft.model.errors import WeftError
from weft.model.events import Event
from weft.model.ids import Incarnation, NodeId, Position
from weft.model.node import Machine, NodeDescription, NodeStatus
from weft.model.stripes import STRIPE_BYTES


def register_node(
    node_id: str, lend_stripes: int = 0, status: NodeStatus = NodeStatus.ONLINE, *, hostname: str = ""
) -> RegisterNode:
    """Return the command that registers a node."""
    machine = Machine(hostname=hostname or f"host-{node_id}", ip_address="10.0.0.1", cpu_count=4, memory_mb=8192)
    return RegisterNode(
        node=NodeDescription(
            node_id=NodeId(node_id), status=status, machine=machine, lend_bytes=lend_stripes * STRIPE_BYTES
        )
    )


class CoreHarness:
    """The core and a log in memory. Commands take effect at once."""

    def __init__(self, policy: LedgerPolicy = LedgerPolicy()) -> None:  # noqa: B008 — frozen, so sharing it is harmless.
        self.state = State()
        self.log: list[SealedBatch] = []
        self.now_ms = 1_700_000_000_000
        self.silent: frozenset[NodeId] = frozenset()
        self.actor: str | None = None
        self.random = CountingRandom()
        self.execute_batch(OpenLedger(policy=policy), OpenTerm(writer="test"))

    @classmethod
    def with_cluster(cls, *nodes: RegisterNode, policy: LedgerPolicy = LedgerPolicy()) -> "CoreHarness":  # noqa: B008 — as above.
        """Return a core with a cluster of these nodes."""
        core = cls(policy)
        core.execute(FoundCluster(name="c", nodes=nodes))
        return core

    def execute(self, command: Command) -> tuple[Event, ...]:
        """Decide one command, append its events to the log, and return them. Raise its error if it is refused."""
        (outcome,) = self.execute_batch(command)
        if isinstance(outcome, WeftError):
            raise outcome
        return outcome

    def execute_batch(self, *commands: Command) -> list[tuple[Event, ...] | WeftError]:
        """Decide commands one after the other in one batch, as the writer does. Return the events or error of each."""
        draft = Draft(self.state)
        sequence = self.state.publishers.get("test") or 0
        outcomes: list[tuple[Event, ...] | WeftError] = []
        entries: list[Entry] = []
        for command in commands:
            context = DecisionContext(
                now_ms=self.now_ms, rng=self.random.draw(16), silent=self.silent, actor=self.actor
            )
            try:
                events = decide(draft, command, context)
            except WeftError as error:
                outcomes.append(error)
                continue
            for event in events:
                apply(draft, event)
                sequence += 1
                entries.append(Entry(sequence=sequence, cause="test", event=event))
            outcomes.append(events)
        if entries:
            self._append(draft, entries)
        return outcomes

    def _append(self, draft: Draft, entries: list[Entry]) -> None:
        ledger, marks = draft.ledger, self.state.marks
        assert ledger is not None
        sealed = seal(
            Batch(
                cluster_id=ledger.cluster_id,
                term=ledger.term,
                publisher="test",
                position=Position(marks.position + 1),
                parent=marks.log_digest,
                at_ms=self.now_ms,
                entries=tuple(entries),
            )
        )
        close_batch(draft, sealed)
        self.state.merge(draft)
        self.log.append(sealed)


async def append_all(journal: Journal, log: Iterable[SealedBatch]) -> None:
    """Append batches to a journal, each at its own position."""
    for sealed in log:
        await journal.append(sealed, Position(sealed.batch.position - 1))


def replay(log: Sequence[SealedBatch]) -> State:
    """Return the state that follows from a log alone."""
    state = State()
    for sealed in log:
        state.merge(follow(state, sealed))
    return state


def core_with_nodes(*names: str) -> CoreHarness:
    """Return a cluster that these nodes have joined, each in a batch of its own."""
    core = CoreHarness.with_cluster()
    for name in names:
        core.execute(register_node(name))
    return core


def core_with_lenders(*stripes: int) -> CoreHarness:
    """Return a cluster of nodes a, b, c, …, which lend these stripes and have sent a heartbeat."""
    names = "abcdefgh"[: len(stripes)]
    core = CoreHarness.with_cluster(*(register_node(name, count) for name, count in zip(names, stripes, strict=True)))
    for name in names:
        core.execute(AdmitBeat(node_id=NodeId(name), incarnation=Incarnation(1)))
    return core
