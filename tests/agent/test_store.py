"""The object store: an object is stored whole or not at all, whatever the disk does."""

import errno
import gc
import hashlib
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.agent.incoming import leftovers_in
from weft.agent.objects.store import RealDisk, Store
from weft.dataplane.object_digests import block_digests
from weft.model.errors import (
    Misconfigured,
    ObjectCorrupt,
    ObjectNotFound,
    StoreFailed,
    StoreFull,
    StoreUnreadable,
    WeftError,
)
from weft.model.object import BLOCK_BYTES, CHUNK_BYTES, ObjectHash

SMALL = b"what an object is made of"
BLOCKS = SMALL * 6_000


def hash_of(content: bytes) -> ObjectHash:
    return ObjectHash(hashlib.sha256(content).hexdigest())


def keep(store: Store, content: bytes) -> ObjectHash:
    object_hash = hash_of(content)
    with store.begin(object_hash, len(content)) as draft:
        for start in range(0, len(content), CHUNK_BYTES):
            draft.append(memoryview(content)[start : start + CHUNK_BYTES])
        draft.commit()
    return object_hash


def file_of(store: Store, object_hash: ObjectHash) -> Path:
    return store.directory / "objects" / object_hash[:2] / object_hash


def files(directory: Path) -> set[str]:
    """Return the names of all files in a store except its lock."""
    return {path.name for path in directory.rglob("*") if path.is_file() and path.name != "lock"}


class FailingDisk(RealDisk):
    """A disk that fails once, after a number of steps."""

    def __init__(self, error_number: int, countdown: int) -> None:
        self.error_number = error_number
        self.countdown = countdown

    def _step(self) -> None:
        self.countdown -= 1
        if self.countdown == 0:
            raise OSError(self.error_number, os.strerror(self.error_number))

    def create(self, path: Path) -> int:
        self._step()
        return super().create(path)

    def write(self, descriptor: int, data: memoryview) -> None:
        self._step()
        super().write(descriptor, data)

    def sync(self, descriptor: int) -> None:
        self._step()
        super().sync(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        self._step()
        super().rename(source, target)

    def sync_folder(self, folder: Path) -> None:
        self._step()
        super().sync_folder(folder)


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path / "store", spare_bytes=0)


@pytest.mark.parametrize("size_bytes", [0, 1, CHUNK_BYTES, CHUNK_BYTES + 7], ids=["none", "one", "chunk", "more"])
def test_stored_object_is_read_back(store: Store, size_bytes: int) -> None:
    content = os.urandom(size_bytes)
    object_hash = keep(store, content)
    assert store.hashes() == [object_hash]
    assert store.size_of(object_hash) == size_bytes
    store.check(object_hash)
    read = b""
    while len(read) < size_bytes:
        chunk = memoryview(bytearray(min(CHUNK_BYTES, size_bytes - len(read))))
        assert store.read(object_hash, len(read), chunk) == block_digests(chunk)
        read += chunk
    assert read == content


def test_reopened_store_keeps_objects(store: Store) -> None:
    object_hash = keep(store, SMALL)
    store.close()
    again = Store(store.directory, spare_bytes=0)
    assert (again.hashes(), again.used_bytes) == ([object_hash], len(SMALL))
    again.check(object_hash)


def test_content_with_wrong_hash_is_rejected(store: Store) -> None:
    with store.begin(hash_of(SMALL), len(SMALL)) as draft:
        draft.append(memoryview(SMALL[::-1]))
        with pytest.raises(ObjectCorrupt):
            draft.commit()
    assert (store.hashes(), files(store.directory)) == ([], set())


def test_content_of_wrong_length_is_rejected(store: Store) -> None:
    with store.begin(hash_of(SMALL), len(SMALL) + 1) as draft:
        draft.append(memoryview(SMALL))
        with pytest.raises(ObjectCorrupt):
            draft.commit()
    with store.begin(hash_of(SMALL), 3) as draft, pytest.raises(ObjectCorrupt):
        draft.append(memoryview(SMALL))
    assert files(store.directory) == set()


@pytest.mark.parametrize("wrong", ["abc123def456...", "../../etc/passwd", "AB" * 32 + "x"])
def test_only_sha256_is_valid_name(store: Store, wrong: str) -> None:
    with pytest.raises(ObjectNotFound):
        store.begin(ObjectHash(wrong), 1)


def test_abandoned_draft_leaves_no_file(store: Store) -> None:
    with store.begin(hash_of(SMALL), len(SMALL)) as draft:
        draft.append(memoryview(SMALL[:3]))
    assert files(store.directory) == set()
    assert keep(store, SMALL)


def test_simultaneous_drafts_of_one_object(store: Store) -> None:
    one, other = (store.begin(hash_of(SMALL), len(SMALL)) for _ in range(2))
    for draft in (one, other):
        draft.append(memoryview(SMALL))
    for draft in (one, other):
        draft.commit()
    assert (store.hashes(), store.used_bytes) == ([hash_of(SMALL)], len(SMALL))
    store.check(hash_of(SMALL))


def test_reopening_deletes_unfinished_drafts(store: Store) -> None:
    draft = store.begin(hash_of(SMALL), len(SMALL))
    draft.append(memoryview(SMALL))
    left_over = store.directory / "incoming"
    assert any(left_over.iterdir())
    store.close()
    Store(store.directory, spare_bytes=0)
    assert list(left_over.iterdir()) == []


def test_dropped_store_unlocks_its_directory(tmp_path: Path) -> None:
    Store(tmp_path)
    gc.collect()
    Store(tmp_path).close()


def test_directory_can_be_opened_once(store: Store) -> None:
    with pytest.raises(Misconfigured) as refused:
        Store(store.directory)
    assert "another process" in str(refused.value)


def test_unusable_directory_is_reported_with_flag(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    with pytest.raises(Misconfigured) as refused:
        Store(tmp_path / "file" / "store")
    assert "--objects" in str(refused.value)


def test_full_store_counts_pending_drafts(tmp_path: Path) -> None:
    store = Store(tmp_path, capacity_bytes=100, spare_bytes=0)
    keep(store, bytes(40))
    assert store.free_bytes == 60
    with store.begin(hash_of(b"a"), 50):
        with pytest.raises(StoreFull) as full:
            store.begin(hash_of(b"b"), 20)
        assert (full.value.wanted_bytes, full.value.free_bytes) == (20, 10)
    with store.begin(hash_of(b"b"), 60):
        pass


class SizedDisk(RealDisk):
    """A disk of a given size, on which only a store's files are."""

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes = size_bytes

    def free_bytes(self, folder: Path) -> int:
        return self.size_bytes - sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def test_received_part_is_subtracted_once(store: Store) -> None:
    store._disk = SizedDisk(100)
    with store.begin(hash_of(b"a"), 50) as draft:
        draft.append(memoryview(bytes(40)))
        with pytest.raises(StoreFull) as full:
            store.begin(hash_of(b"b"), 51)
        assert full.value.free_bytes == 50
        with store.begin(hash_of(b"b"), 50):
            pass
    with store.begin(hash_of(b"b"), 100):
        pass


def test_unlimited_disk_reports_a_size_that_json_can_carry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    blocks = 1 << 51
    monkeypatch.setattr(
        os, "statvfs", lambda _: os.statvfs_result((4096, 4096, blocks, blocks, blocks, 0, 0, 0, 0, 255))
    )
    assert Store(tmp_path, spare_bytes=0).free_bytes == 2**53 - 1


def test_store_leaves_spare_space_on_disk(tmp_path: Path) -> None:
    store = Store(tmp_path, spare_bytes=1 << 60)
    assert store.free_bytes == 0


@pytest.mark.parametrize(
    ("error_number", "expected"),
    [(errno.ENOSPC, StoreFull), (errno.EDQUOT, StoreFull), (errno.EROFS, StoreFailed), (errno.EIO, StoreFailed)],
    ids=["full", "quota", "read-only", "broken"],
)
def test_disk_error_leaves_no_partial_object(tmp_path: Path, error_number: int, expected: type[WeftError]) -> None:
    for countdown in range(1, 100):
        directory = tmp_path / f"{countdown}"
        kept = b"kept before"
        store = Store(directory, spare_bytes=0)
        before = keep(store, kept)
        disk = FailingDisk(error_number, countdown)
        store._disk = disk
        refused: WeftError | None = None
        try:
            keep(store, BLOCKS)
        except expected as error:
            refused = error
        assert (refused is None) is (disk.countdown > 0), "an error was hidden, or one was raised without a failed step"
        if refused is None:
            break
        assert str(directory) in str(refused)
        assert store.hashes() == [before]
        store.check(before)
        store.close()
        again = Store(directory, spare_bytes=0)
        assert leftovers_in(directory) == []
        for one in again.hashes():
            again.check(one)
        # The disk works again.
        object_hash = keep(again, BLOCKS)
        again.check(object_hash)
        again.close()
    # Create, write and sync, for the object and for its chunk hashes; two renames and the folder. Each of the nine
    # failed once.
    assert countdown == 10


@pytest.mark.parametrize(
    ("error_number", "countdown", "space_bytes"),
    [(errno.EDQUOT, 3, CHUNK_BYTES), (errno.EIO, 3, 0), (errno.EROFS, 1, 0)],
    ids=["quota", "broken", "read-only"],
)
def test_failed_write_limits_reported_space(
    tmp_path: Path, error_number: int, countdown: int, space_bytes: int
) -> None:
    now_s = 1_000.0
    store = Store(tmp_path, spare_bytes=0, now_s=lambda: now_s)
    space_before_bytes = store.free_bytes
    store._disk = FailingDisk(error_number, countdown)
    with pytest.raises(WeftError):
        keep(store, bytes(2 * CHUNK_BYTES))
    assert store.free_bytes == space_bytes < space_before_bytes
    now_s += 3_600
    assert store.free_bytes > space_bytes


def test_shortage_of_descriptors_does_not_limit_space(store: Store) -> None:
    store._disk = FailingDisk(errno.EMFILE, 1)
    with pytest.raises(StoreFailed):
        keep(store, SMALL)
    assert store.free_bytes > 0


class UnreadableDisk(RealDisk):
    """A disk whose reads fail."""

    def __init__(self, error_number: int) -> None:
        self.error_number = error_number

    def read(self, path: Path, offset: int, into: memoryview) -> int:
        raise OSError(self.error_number, os.strerror(self.error_number))


@pytest.mark.parametrize(
    "error_number",
    [errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EINTR, errno.EAGAIN, errno.EACCES, errno.EPERM, errno.ESTALE],
    ids=errno.errorcode.get,
)
def test_temporary_read_error_keeps_object(store: Store, error_number: int) -> None:
    object_hash = keep(store, SMALL)
    store._disk = UnreadableDisk(error_number)
    for read in (lambda: store.check(object_hash), lambda: store.read(object_hash, 0, memoryview(bytearray(1)))):
        with pytest.raises(StoreUnreadable, match="the copy is kept") as refusal:
            read()
        assert (refusal.value.temporary, refusal.value.reason) == (True, errno.errorcode[error_number])
    store._disk = RealDisk()
    store.check(object_hash)


@pytest.mark.parametrize(
    "error_number", [errno.EIO, errno.EUCLEAN, errno.ENODATA, errno.EISDIR], ids=errno.errorcode.get
)
def test_permanent_read_error_means_corruption(store: Store, error_number: int) -> None:
    object_hash = keep(store, SMALL)
    store._disk = UnreadableDisk(error_number)
    with pytest.raises(ObjectCorrupt):
        store.check(object_hash)


class FlakyDisk(RealDisk):
    """A disk whose first reads fail, or return wrong bytes if there is no error number."""

    def __init__(self, bad_reads: int, error_number: int | None) -> None:
        self.bad_reads = bad_reads
        self.error_number = error_number

    def read(self, path: Path, offset: int, into: memoryview) -> int:
        count = super().read(path, offset, into)
        self.bad_reads -= 1
        if self.bad_reads >= 0:
            if self.error_number is not None:
                raise OSError(self.error_number, os.strerror(self.error_number))
            into[0] ^= 1
        return count


@pytest.mark.parametrize("error_number", [None, errno.EIO], ids=["wrong bytes", "error"])
def test_single_bad_read_does_not_mean_corruption(store: Store, error_number: int | None) -> None:
    object_hash = keep(store, SMALL)
    into = memoryview(bytearray(len(SMALL)))
    for read in (lambda: store.check(object_hash), lambda: store.read(object_hash, 0, into)):
        store._disk = FlakyDisk(1, error_number)
        read()
    assert bytes(into) == SMALL


def test_wrong_hash_of_whole_is_computed_again(store: Store) -> None:
    object_hash = keep(store, SMALL)
    store.check_whole(object_hash, hashlib.sha256(b"changed in memory"))


Damage = Callable[[Path], object]


@pytest.mark.parametrize(
    "damage",
    [
        lambda path: path.write_bytes(path.read_bytes()[:-1] + b"x"),
        lambda path: path.write_bytes(path.read_bytes()[:-1]),
        lambda path: path.write_bytes(path.read_bytes() + b"x"),
        lambda path: path.with_name(path.name + ".chunks").write_bytes(bytes(32)),
        lambda path: path.with_name(path.name + ".chunks").write_bytes(b""),
    ],
    ids=["flipped", "shorter", "longer", "wrong sums", "no sums"],
)
def test_check_finds_damage(store: Store, damage: Damage) -> None:
    object_hash = keep(store, BLOCKS)
    damage(file_of(store, object_hash))
    with pytest.raises(ObjectCorrupt):
        store.check(object_hash)


def test_damaged_chunk_is_not_returned(store: Store) -> None:
    object_hash = keep(store, SMALL)
    file_of(store, object_hash).write_bytes(SMALL[::-1])
    with pytest.raises(ObjectCorrupt):
        store.read(object_hash, 0, memoryview(bytearray(len(SMALL))))


def test_check_finds_wrong_content_with_matching_chunk_hashes(store: Store) -> None:
    object_hash = keep(store, BLOCKS)
    path = file_of(store, object_hash)
    path.write_bytes(BLOCKS[::-1])
    path.with_name(path.name + ".chunks").write_bytes(hashlib.sha256(BLOCKS[::-1]).digest())
    with pytest.raises(ObjectCorrupt):
        store.check(object_hash)


def test_block_is_verified_by_a_single_digest_of_its_chunk(store: Store) -> None:
    object_hash, block = keep(store, BLOCKS), memoryview(bytearray(BLOCK_BYTES))
    path = file_of(store, object_hash)
    path.with_suffix(".chunks").write_bytes(bytes.fromhex(object_hash))
    damaged = BLOCKS[:BLOCK_BYTES] + b"x" + BLOCKS[BLOCK_BYTES + 1 :]
    for _ in ("before the block's digest is known", "afterwards"):
        path.write_bytes(damaged)
        with pytest.raises(ObjectCorrupt):
            store.read(object_hash, BLOCK_BYTES, block)
        path.write_bytes(BLOCKS)
        assert store.read(object_hash, BLOCK_BYTES, block) == block_digests(block)
        assert block == BLOCKS[BLOCK_BYTES : 2 * BLOCK_BYTES]


def test_missing_file_is_not_found(store: Store) -> None:
    object_hash = keep(store, SMALL)
    file_of(store, object_hash).unlink()
    with pytest.raises(ObjectNotFound):
        store.check(object_hash)


def test_reopening_deletes_object_with_wrong_chunk_hashes(store: Store) -> None:
    object_hash = keep(store, BLOCKS)
    path = file_of(store, object_hash)
    path.with_name(path.name + ".chunks").unlink()
    store.close()
    assert Store(store.directory, spare_bytes=0).hashes() == []
    assert files(store.directory) == set()


def test_reopening_deletes_chunk_hashes_without_object(store: Store) -> None:
    object_hash, other = keep(store, BLOCKS), keep(store, BLOCKS + b"other")
    file_of(store, object_hash).unlink()
    store.close()
    assert Store(store.directory, spare_bytes=0).hashes() == [other]
    assert files(store.directory) == {other, f"{other}.chunks"}


def test_removed_object_frees_space(tmp_path: Path) -> None:
    store = Store(tmp_path, capacity_bytes=100, spare_bytes=0)
    object_hash = keep(store, SMALL)
    assert store.remove(object_hash)
    assert not store.remove(object_hash)
    assert (store.hashes(), store.used_bytes, store.free_bytes, files(tmp_path)) == ([], 0, 100, set())


class RecordingDisk(RealDisk):
    """A disk that records removals and synced folders, and fails at one of these steps."""

    def __init__(self, failing_step: int | None = None) -> None:
        self.steps: list[tuple[str, str]] = []
        self.failing_step = failing_step

    def _record(self, what: str, path: Path) -> None:
        self.steps.append((what, path.name))
        if len(self.steps) == self.failing_step:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    def remove(self, path: Path) -> None:
        self._record("remove", path)
        super().remove(path)

    def sync_folder(self, folder: Path) -> None:
        self._record("sync", folder)
        super().sync_folder(folder)


def test_removal_is_synced(store: Store) -> None:
    object_hash = keep(store, SMALL)
    store._disk = disk = RecordingDisk()
    store.remove(object_hash)
    assert disk.steps == [("remove", object_hash), ("remove", f"{object_hash}.chunks"), ("sync", object_hash[:2])]


@pytest.mark.parametrize("failing_step", [1, 2, 3])
def test_failed_removal_can_be_repeated(store: Store, failing_step: int) -> None:
    object_hash = keep(store, SMALL)
    store._disk = RecordingDisk(failing_step)
    with pytest.raises(StoreFailed):
        store.remove(object_hash)
    assert (store.hashes(), store.used_bytes) == ([object_hash], len(SMALL))
    assert store.remove(object_hash)
    assert (store.hashes(), store.used_bytes, files(store.directory)) == ([], 0, set())


def test_damaged_copy_is_not_served_even_if_it_cannot_be_removed(store: Store) -> None:
    object_hash = keep(store, SMALL)
    store._disk = RecordingDisk(1)
    store.discard(object_hash)
    assert (store.size_of(object_hash), store.used_bytes) == (None, 0)
