"""What a member relies on holds for CometBFT, and for the simulator's fake of it."""

import asyncio
import io
import shutil

import pytest
from msgspec.structs import replace

from harness.chain import cometbft_path
from harness.ports import free_port
from weft.ledger.cometbft.home import write_home
from weft.ledger.cometbft.process import CometBftProcess
from weft.runtime.telemetry import Log
from weft.testing.chain_machines import member_key, new_chain
from weft.testing.fake_cometbft import FakeCometBft, FakeNetwork

pytestmark = [pytest.mark.process, pytest.mark.parametrize("kind", ["fake", "real"])]


class Recorder:
    """An application whose blocks are "head" and the transactions. One that `lies` adds "lie", and accepts that."""

    def __init__(self):
        self.blocks, self.asked, self.lies, self.proposed = [], set(), False, 0
        self.blamed = set()

    @property
    def height(self):
        return len(self.blocks)

    @property
    def committed(self):
        return [one for block in self.blocks for one in block if one != b"head"]

    def resume(self):
        return self.height

    def admit(self, transaction):
        return not transaction.startswith(b"bad") and transaction not in self.committed

    def keep(self, transaction):
        return not transaction.startswith(b"stale") and self.admit(transaction)

    def propose(self, waiting):
        self.proposed += 1
        return [b"head", *(one for one in waiting if not one.startswith(b"stale")), *[b"lie"] * self.lies]

    def accepts(self, block):
        self.asked.add(self.height + 1)
        return self.lies or b"lie" not in block

    def blame(self, member):
        self.blamed.add(member)

    async def commit(self, block):
        self.blocks.append(list(block))


class Members:
    def __init__(self, kind, folder):
        self.applications, self.processes, self.tasks = [Recorder() for _ in range(4)], {}, {}
        self._folder, self._kind = folder, kind
        chain = new_chain([f"http://127.0.0.1:{number}" for number in range(1, 5)])
        self._chain = replace(chain, members=tuple(replace(one, engine_port=free_port()) for one in chain.members))
        self._program = shutil.which("cometbft", path=cometbft_path()) if kind == "real" else None
        self._network = FakeNetwork(4)

    async def __aenter__(self):
        self.tasks["rounds"] = asyncio.create_task(self._network.run())
        for number in range(4):
            self.start(number)
        await until(self._are_connected)
        return self

    def _are_connected(self):
        for task in self.tasks.values():
            assert not task.done(), task.result()
        return all(cometbft.peer_count == 3 for cometbft in self.processes.values())

    async def __aexit__(self, *_):
        for name in list(self.tasks):
            await self.stop(name)

    def start(self, number):
        home, own = self._folder / str(number), self._chain.members[number]
        if self._kind == "real":
            write_home(home, self._chain, own, member_key(number))
            self.processes[number] = CometBftProcess(self._program, home, self._chain, own, Log(io.StringIO(), int))
        else:
            self.processes[number] = FakeCometBft(self._network, number)
        self.tasks[number] = asyncio.create_task(self.processes[number].run(self.applications[number]))

    async def stop(self, name):
        (task := self.tasks.pop(name)).cancel()
        await asyncio.wait({task})
        assert task.cancelled()

    def wipe(self, number):
        shutil.rmtree(self._folder / str(number), ignore_errors=True)
        self._network.stored[number], self.applications[number] = 0, Recorder()

    async def write(self, transaction, among=range(4)):
        assert await self.processes[0].broadcast(transaction)
        await until(lambda: all(transaction in self.applications[number].committed for number in among))

    async def agreed(self):
        await until(lambda: len({one.height for one in self.applications}) == 1)
        assert all(one.blocks == self.applications[0].blocks for one in self.applications)
        return self.applications[0].committed


async def until(condition):
    async with asyncio.timeout(90):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def test_members_commit_the_same_blocks_and_then_rest(kind, tmp_path):
    async with Members(kind, tmp_path) as members:
        assert not await members.processes[0].broadcast(b"bad")
        assert await members.processes[0].broadcast(b"stale")
        assert not await members.processes[0].broadcast(b"stale") or members.applications[0].height
        for number in range(8):
            await members.write(b"%d" % number)
        assert await members.agreed() == [b"%d" % number for number in range(8)]
        assert all(one.proposed for one in members.applications), "the proposer rotates"
        height = members.applications[0].height
        await asyncio.sleep(1.5)
        assert members.applications[0].height <= height + 1, "no transaction waits, so no further block is made"


async def test_a_block_needs_three_of_four_votes(kind, tmp_path):
    async with Members(kind, tmp_path) as members:
        for liars in (2, 3):
            for application in members.applications[-liars:]:
                application.lies = True
            for number in range(5):
                await members.write(b"%d with %d" % (number, liars))
            assert (b"lie" in await members.agreed()) == (liars == 3)


async def test_the_proposer_of_a_rejected_block_is_blamed(kind, tmp_path):
    async with Members(kind, tmp_path) as members:
        *honest, liar = members.applications
        liar.lies = True
        for number in range(200):
            await members.write(b"%d" % number)
            if number >= 12 and all(one.blamed for one in honest):
                break
        assert [one.blamed for one in members.applications] == [{3}, {3}, {3}, set()]


async def test_a_member_syncs_until_it_has_reached_another(kind, tmp_path):
    if kind == "fake":
        pytest.skip("the fake catches up at once")
    async with Members(kind, tmp_path) as members:
        await until(lambda: not any(one.is_syncing for one in members.processes.values()))
        for number in range(4):
            await members.stop(number)
        members.start(0)
        while not await members.processes[0].broadcast(b"alone"):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        await asyncio.sleep(1.5)
        assert members.processes[0].is_syncing
        members.start(1)
        await until(lambda: not members.processes[0].is_syncing)


async def test_two_members_wait_for_a_third(kind, tmp_path):
    async with Members(kind, tmp_path) as members:
        await members.stop(3)
        await members.write(b"three run", among=range(3))
        await members.stop(2)
        waiting = asyncio.create_task(members.write(b"two run", among=range(3)))
        assert not (await asyncio.wait({waiting}, timeout=2))[0]
        assert b"two run" not in members.applications[0].committed
        members.start(2)
        await waiting


async def test_a_member_catches_up_without_being_asked(kind, tmp_path):
    async with Members(kind, tmp_path) as members:
        for number in range(6):
            await members.write(b"%d" % number)
        await members.stop(2)
        del members.applications[2].blocks[2:]  # As after a checkpoint that was not synced.
        members.start(2)
        await members.stop(3)
        members.wipe(3)
        members.start(3)
        assert await members.agreed() == [b"%d" % number for number in range(6)]
        assert not members.applications[3].asked & {1, 2, 3}
