"""Object transfers: each uses one staging slot, further requests wait for one, and silent peers lose theirs."""

import errno
import hashlib
from collections.abc import Buffer
from pathlib import Path
from typing import Any

import pytest

from tests.agent.incoming import leftovers_in
from weft.agent.objects.staging import Staging
from weft.agent.objects.store import RealDisk, Store
from weft.agent.objects.transfers import STAGING_WAITING_MAX, Transfers
from weft.dataplane.object_digests import block_digests
from weft.dataplane.object_messages import (
    PUT_BYTES_MAX,
    READ_BYTES_MAX,
    Chunk,
    Commit,
    Fetch,
    Finish,
    Granted,
    Held,
    Keep,
    Offer,
    Part,
    Put,
    Read,
    Refused,
    Stage,
    Staged,
    Succeeded,
)
from weft.dataplane.object_store_client import STAGING_IDLE_MS
from weft.model.constants import TRANSFER_MS_BASE
from weft.model.errors import NotSupported
from weft.model.object import BLOCK_BYTES, ObjectHash

CONTENT = b"some bytes on their way"
HASH = ObjectHash(hashlib.sha256(CONTENT).hexdigest())


class SlotBytes:
    """Staging slots in plain memory that record how they are lent."""

    def __init__(self) -> None:
        self.content: dict[str, bytearray] = {}
        self.uses: dict[str, int] = {}
        self.lent: list[tuple[str, int, bool]] = []

    def back(self, slot: str, size_bytes: int) -> None:
        self.content[slot] = bytearray(1 << 18)

    def lend(self, slot: str, *, write: bool, lasts_ms: int) -> bytes:
        self.uses[slot] = self.uses.get(slot, 0) + 1
        self.lent.append((slot, self.uses[slot], write))
        return b"advert"

    def read(self, slot: str, into: Buffer) -> None:
        view = memoryview(into)
        view[:] = self.content[slot][: len(view)]

    def write(self, slot: str, data: Buffer) -> None:
        view = memoryview(data)
        self.content[slot][: len(view)] = view


class TransferServer:
    """A node's object transfers with a clock that the test moves."""

    def __init__(self, directory: Path, slots: int = 2) -> None:
        self.store = Store(directory, spare_bytes=0)
        self.memory = SlotBytes()
        self.now_ms = 0
        self.minted = 0
        self.stored: list[ObjectHash] = []
        self.corrupt: list[ObjectHash] = []
        self.transfers = Transfers[str](
            self.store,
            Staging(self.memory, self._mint, slots),
            now_ms=lambda: self.now_ms,
            stored=self.stored.append,
            found_corrupt=self.corrupt.append,
        )

    def _mint(self) -> int:
        self.minted += 1
        return self.minted

    def ask(self, request: Any, sender: str = "me") -> Any:
        return self.transfers.handle(sender, request, sender)

    def offer(self, content: bytes = CONTENT, sender: str = "me", errand: int = 1) -> Granted:
        name = ObjectHash(hashlib.sha256(content).hexdigest())
        answer = self.ask(Offer(object_hash=name, size_bytes=len(content), errand=errand), sender)
        assert isinstance(answer, Granted)
        return answer

    def send(self, slot: Granted, content: bytes = CONTENT) -> Any:
        self.memory.write(slot.slot, content)
        return self.ask(Chunk(transfer_id=slot.transfer_id, index=0))

    def put(self, content: bytes = CONTENT) -> None:
        slot = self.offer(content, errand=99)
        assert self.send(slot, content) == Succeeded()
        assert self.ask(Commit(transfer_id=slot.transfer_id)) == Succeeded()


@pytest.fixture
def server(tmp_path: Path) -> TransferServer:
    return TransferServer(tmp_path)


def code_of(answer: Any) -> str:
    assert isinstance(answer, Refused), answer
    return answer.code


def test_object_is_stored_after_commit(server: TransferServer) -> None:
    slot = server.offer()
    assert server.memory.lent == [(slot.slot, 1, True)]
    assert server.send(slot) == Succeeded()
    assert server.store.hashes() == []
    assert server.ask(Commit(transfer_id=slot.transfer_id)) == Succeeded()
    assert (server.store.hashes(), server.stored, server.transfers.count) == ([HASH], [HASH], 0)


def test_object_is_arriving_until_transfer_ends(server: TransferServer) -> None:
    slot = server.offer()
    assert server.transfers.is_arriving(HASH)
    assert server.ask(Finish(transfer_id=slot.transfer_id)) == Succeeded()
    assert not server.transfers.is_arriving(HASH)
    server.put()
    assert isinstance(server.ask(Fetch(object_hash=HASH, errand=2), "reader"), Granted)
    assert not server.transfers.is_arriving(HASH)


def test_stored_object_is_not_sent_again(server: TransferServer) -> None:
    server.put()
    assert server.ask(Offer(object_hash=HASH, size_bytes=len(CONTENT), errand=2)) == Held()
    assert server.stored == [HASH, HASH]


def test_object_is_staged_in_chunks(server: TransferServer) -> None:
    server.put()
    slot = server.ask(Fetch(object_hash=HASH, errand=2), "reader")
    assert isinstance(slot, Granted)
    assert server.memory.lent[-1] == (slot.slot, 2, False)
    staged = server.ask(Stage(transfer_id=slot.transfer_id, index=0), "reader")
    assert staged == Staged(size_bytes=len(CONTENT), digest=hashlib.sha256(CONTENT).digest())
    assert server.memory.content[slot.slot][: len(CONTENT)] == CONTENT
    assert server.ask(Finish(transfer_id=slot.transfer_id), "reader") == Succeeded()
    assert server.transfers.count == 0


def test_reused_slot_gets_new_grant(tmp_path: Path) -> None:
    server = TransferServer(tmp_path, slots=1)
    first = server.offer()
    server.ask(Finish(transfer_id=first.transfer_id))
    second = server.offer(b"other")
    assert second.slot == first.slot
    assert server.memory.uses[second.slot] == 2


@pytest.mark.parametrize("index", [-1, 1, 7])
def test_invalid_chunk_index_is_refused(server: TransferServer, index: int) -> None:
    server.put()
    slot = server.ask(Fetch(object_hash=HASH, errand=2))
    assert code_of(server.ask(Stage(transfer_id=slot.transfer_id, index=index))) == "bad_frame"


def test_wrong_chunk_is_not_stored(server: TransferServer) -> None:
    slot = server.offer()
    server.memory.write(slot.slot, CONTENT[::-1])
    server.ask(Chunk(transfer_id=slot.transfer_id, index=0))
    assert code_of(server.ask(Commit(transfer_id=slot.transfer_id))) == "OBJECT_CORRUPT"
    assert code_of(server.ask(Commit(transfer_id=slot.transfer_id))) == "unknown_handle"
    assert (server.transfers.count, server.store.hashes()) == (0, [])


def test_object_with_wrong_hash_is_not_stored(server: TransferServer) -> None:
    slot = server.offer()
    assert server.send(slot, CONTENT[::-1]) == Succeeded()
    assert code_of(server.ask(Commit(transfer_id=slot.transfer_id))) == "OBJECT_CORRUPT"
    assert (server.store.hashes(), server.stored) == ([], [])


def test_corrupt_copy_is_reported_and_not_sent(server: TransferServer) -> None:
    server.put()
    path = server.store.directory / "objects" / HASH[:2] / HASH
    path.write_bytes(CONTENT[::-1])
    slot = server.ask(Fetch(object_hash=HASH, errand=2))
    assert code_of(server.ask(Stage(transfer_id=slot.transfer_id, index=0))) == "OBJECT_CORRUPT"
    assert server.corrupt == [HASH]


def test_temporary_read_error_keeps_copy(server: TransferServer) -> None:
    class Busy(RealDisk):
        def read(self, path: Path, offset: int, into: memoryview) -> int:
            raise OSError(errno.EMFILE, "Too many open files")

    server.put()
    server.store._disk = Busy()
    slot = server.ask(Fetch(object_hash=HASH, errand=2))
    assert code_of(server.ask(Stage(transfer_id=slot.transfer_id, index=0))) == "STORE_UNREADABLE"
    assert (server.corrupt, server.store.hashes()) == ([], [HASH])


def test_transfer_belongs_to_its_sender(server: TransferServer) -> None:
    slot = server.offer()
    assert code_of(server.ask(Commit(transfer_id=slot.transfer_id), "other")) == "unknown_handle"
    assert server.transfers.count == 1


@pytest.mark.parametrize("request_", [Chunk(transfer_id=1, index=1), Stage(transfer_id=1, index=0)])
def test_out_of_order_request_ends_transfer(server: TransferServer, request_: Any) -> None:
    server.offer()
    assert code_of(server.ask(request_)) == "bad_frame"
    assert server.transfers.count == 0


def test_missing_object_is_not_found(server: TransferServer) -> None:
    assert code_of(server.ask(Fetch(object_hash=HASH, errand=1))) == "OBJECT_NOT_FOUND"


def test_full_store_refuses_offer_and_frees_slot(tmp_path: Path) -> None:
    server = TransferServer(tmp_path, slots=1)
    server.store._capacity_bytes = 5
    assert code_of(server.ask(Offer(object_hash=HASH, size_bytes=len(CONTENT), errand=1))) == "STORE_FULL"
    assert server.offer(b"five")


def test_requests_wait_for_slots_in_order(server: TransferServer) -> None:
    first, second = server.offer(b"1"), server.offer(b"2", errand=2)
    for number in (3, 4):
        name = ObjectHash(hashlib.sha256(bytes([number])).hexdigest())
        assert server.ask(Offer(object_hash=name, size_bytes=1, errand=number), f"{number}") is None
    assert server.transfers.next_waiting() is None
    server.ask(Finish(transfer_id=first.transfer_id))
    turn = server.transfers.next_waiting()
    assert turn is not None
    assert turn.reply_to == "3"
    assert isinstance(server.ask(turn.request, turn.sender), Granted)
    assert server.transfers.next_waiting() is None
    server.ask(Finish(transfer_id=second.transfer_id))
    assert server.transfers.next_waiting() is not None


def test_waiting_requests_are_limited(tmp_path: Path) -> None:
    server = TransferServer(tmp_path, slots=0)
    offers = (Offer(object_hash=HASH, size_bytes=1, errand=number) for number in range(STAGING_WAITING_MAX + 1))
    answers = [server.ask(one) for one in offers]
    assert answers[:-1] == [None] * STAGING_WAITING_MAX
    assert code_of(answers[-1]) == "busy"


def test_waiting_request_expires(tmp_path: Path) -> None:
    server = TransferServer(tmp_path, slots=0)
    server.ask(Fetch(object_hash=HASH, errand=1))
    server.store._sizes[HASH] = 1
    assert server.ask(Fetch(object_hash=HASH, errand=1)) is None
    server.now_ms = TRANSFER_MS_BASE
    assert server.transfers.expire() == []
    server.now_ms += 1
    assert [late.reply_to for late in server.transfers.expire()] == ["me"]


def test_silent_peer_loses_its_transfer(server: TransferServer) -> None:
    slot = server.offer()
    server.send(slot)
    server.now_ms = STAGING_IDLE_MS
    server.transfers.expire()
    assert server.transfers.count == 1
    server.now_ms += 1
    server.transfers.expire()
    assert server.transfers.count == 0
    assert leftovers_in(server.store.directory) == []
    assert code_of(server.ask(Commit(transfer_id=slot.transfer_id))) == "unknown_handle"


def test_keepalive_preserves_transfer(server: TransferServer) -> None:
    slot = server.offer()
    for _ in range(10):
        server.now_ms += STAGING_IDLE_MS - 1
        assert isinstance(server.ask(Keep(transfer_id=slot.transfer_id)), Succeeded)
        server.transfers.expire()
    server.send(slot)
    assert isinstance(server.ask(Commit(transfer_id=slot.transfer_id)), Succeeded)


def test_retried_errand_reuses_its_slot(tmp_path: Path) -> None:
    server = TransferServer(tmp_path, slots=1)
    lost = server.offer(errand=5)
    again = server.offer(errand=5)
    assert again.transfer_id != lost.transfer_id
    assert server.transfers.count == 1


def test_errands_for_same_object_are_independent(server: TransferServer) -> None:
    server.offer(errand=5)
    server.offer(errand=6)
    assert server.transfers.count == 2


def test_finishing_unknown_transfer_succeeds(server: TransferServer) -> None:
    assert server.ask(Finish(transfer_id=77)) == Succeeded()


def test_closing_ends_all_transfers(server: TransferServer) -> None:
    server.offer()
    server.transfers.close()
    assert server.transfers.count == 0
    assert leftovers_in(server.store.directory) == []


BLOCKS = bytes(range(251)) * 800
BLOCKS_HASH = ObjectHash(hashlib.sha256(BLOCKS).hexdigest())


def test_put_and_read_need_no_slot(tmp_path: Path) -> None:
    server = TransferServer(tmp_path, slots=0)
    assert code_of(server.ask(Put(object_hash=BLOCKS_HASH, content=BLOCKS[::-1]))) == "OBJECT_CORRUPT"
    assert server.stored == []
    assert [server.ask(Put(object_hash=BLOCKS_HASH, content=BLOCKS)) for _ in range(2)] == [Succeeded(), Held()]
    assert server.stored == [BLOCKS_HASH] * 2
    rest = BLOCKS[BLOCK_BYTES:]
    assert server.ask(Read(object_hash=BLOCKS_HASH, offset=BLOCK_BYTES, size_bytes=READ_BYTES_MAX)) == Part(
        object_bytes=len(BLOCKS), content=rest, digests=block_digests(memoryview(rest))
    )


@pytest.mark.parametrize(
    "request_",
    [
        Read(object_hash=BLOCKS_HASH, offset=1, size_bytes=1),
        Read(object_hash=BLOCKS_HASH, offset=-BLOCK_BYTES, size_bytes=1),
        Read(object_hash=BLOCKS_HASH, offset=0, size_bytes=-1),
        Read(object_hash=BLOCKS_HASH, offset=0, size_bytes=READ_BYTES_MAX + 1),
        Put(object_hash=HASH, content=bytes(PUT_BYTES_MAX + 1)),
    ],
)
def test_invalid_small_request_is_refused(server: TransferServer, request_: Any) -> None:
    server.ask(Put(object_hash=BLOCKS_HASH, content=BLOCKS))
    assert code_of(server.ask(request_)) == "bad_frame"
    assert server.corrupt == []


def test_read_finds_damage_in_its_block(server: TransferServer) -> None:
    server.ask(Put(object_hash=BLOCKS_HASH, content=BLOCKS))
    (server.store.directory / "objects" / BLOCKS_HASH[:2] / BLOCKS_HASH).write_bytes(b"x" + BLOCKS[1:])
    assert code_of(server.ask(Read(object_hash=BLOCKS_HASH, offset=0, size_bytes=1))) == "OBJECT_CORRUPT"
    assert server.corrupt == [BLOCKS_HASH]


def test_peer_without_block_digests_is_asked_to_upgrade(server: TransferServer) -> None:
    server.ask(Put(object_hash=BLOCKS_HASH, content=BLOCKS))
    slot = server.ask(Fetch(object_hash=BLOCKS_HASH, errand=1))
    new, old = (server.ask(Stage(transfer_id=slot.transfer_id, index=0, by_blocks=it)) for it in (True, False))
    assert new.digest == block_digests(memoryview(BLOCKS))
    assert code_of(old) == NotSupported.code
    assert server.corrupt == []
