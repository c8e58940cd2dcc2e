"""Group commit: commands that arrive together share one batch, and a lone command does not wait."""

import asyncio
from collections.abc import Sequence

from tests.api_client import node_body, running_coordinator
from weft.coordinator.writer.group_commit import GroupCommit
from weft.ledger.journal import MemoryJournal
from weft.model.batch import SealedBatch
from weft.model.ids import Position
from weft.testing import SimulatedLoop


class SlowJournal(MemoryJournal):
    """A journal on a disk that takes three milliseconds for a sync."""

    def __init__(self) -> None:
        super().__init__()
        self.counts: list[int] = []

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        await asyncio.sleep(0.003)
        await super().append(sealed, expected_position)
        self.counts.append(len(sealed.batch.entries))


def waited_s(group: GroupCommit, here_count: int, arrivals: Sequence[tuple[float, int]] = ()) -> float:
    """Return how long a batch of `here_count` commands waits when more commands arrive at the given times."""

    async def scenario() -> float:
        loop = asyncio.get_running_loop()
        for after_s, count in arrivals:
            loop.call_later(after_s, group.see, count)
        began_s = loop.time()
        await group.gather(here_count)
        return loop.time() - began_s

    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        return round(runner.run(scenario()), 6)


def group_expecting(count: int, write_s: float) -> GroupCommit:
    group = GroupCommit(gather_ms_max=4)
    group.note(count, write_s)
    return group


def test_lone_command_does_not_wait() -> None:
    assert waited_s(GroupCommit(), 1) == 0
    assert waited_s(group_expecting(1, 0.003), 1) == 0


def test_batch_waits_for_expected_commands() -> None:
    assert waited_s(group_expecting(32, 0.003), 1, [(0.001, 31), (0.0015, 32)]) == 0.0015


def test_wait_is_bounded_by_last_write_and_limit() -> None:
    assert waited_s(group_expecting(32, 0.0002), 1) == 0.0002
    assert waited_s(group_expecting(32, 8.0), 1) == 0.004


def test_expected_count_falls_by_a_quarter_per_batch() -> None:
    group = group_expecting(32, 0.003)
    waits = []
    for _ in range(12):
        waits.append(waited_s(group, 1))
        group.note(1, 0.003)
    assert waits[0] == 0.003
    assert waits[-1] == 0


def test_stopping_ends_wait() -> None:
    group = group_expecting(32, 0.003)

    async def scenario() -> float:
        loop = asyncio.get_running_loop()
        loop.call_later(0.001, group.stop_waiting)
        await group.gather(1)
        return loop.time()

    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        assert round(runner.run(scenario()), 6) == 0.001


def test_callers_answered_together_share_next_sync() -> None:
    journal, callers, rounds = SlowJournal(), 16, 10

    async def scenario() -> None:
        async with running_coordinator(journal) as client:
            await client.ok("POST", "/cluster", {"name": "c"})

            async def call(number: int) -> None:
                for turn in range(rounds):
                    await client.ok("POST", "/nodes", node_body(number * rounds + turn))
                    # Callers have different network delays.
                    await asyncio.sleep(0.0001 * (1 + number % 7))

            await asyncio.gather(*(call(number) for number in range(callers)))

    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        runner.run(scenario())
    assert sum(journal.counts[2:]) == callers * rounds
    assert len(journal.counts[2:]) <= rounds + 3, journal.counts
