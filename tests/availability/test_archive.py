"""The archive of a Celestia layer: blobs are stored whole or not at all, and their locations are indexed."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from weft.ledger.availability.archive import INDEX_NAME, Archive, Location
from weft.ledger.availability.layer import commit_to
from weft.ledger.availability.read_heights import Span
from weft.model.errors import BlobDamaged, BlobMissing, LayerFailed
from weft.runtime.closing import closing

BLOB = b"a blob"
COMMITMENT = commit_to(BLOB)


@pytest.fixture
async def archive(tmp_path: Path) -> AsyncIterator[Archive]:
    async with closing(Archive(tmp_path, layer="celestia")) as made:
        yield made


def run(directory: Path, scenario: Callable[[Archive], Awaitable[None]]) -> None:
    async def main() -> None:
        async with closing(Archive(directory, layer="celestia")) as archive:
            await scenario(archive)

    asyncio.run(main())


def file_of(directory: Path) -> Path:
    return directory / "blobs" / COMMITMENT[:2] / COMMITMENT


def test_blob_survives_reopening(tmp_path: Path) -> None:
    async def keep(archive: Archive) -> None:
        await archive.keep([(COMMITMENT, BLOB)])
        await archive.note([Location(7, 0, COMMITMENT, b"mark")])

    async def read(archive: Archive) -> None:
        assert await archive.read(COMMITMENT) == BLOB
        assert await archive.location_of(COMMITMENT) == Location(7, 0, COMMITMENT, b"mark")

    run(tmp_path, keep)
    run(tmp_path, read)
    assert file_of(tmp_path).read_bytes() == BLOB


async def test_keeping_damaged_blob_again_repairs_it(archive: Archive, tmp_path: Path) -> None:
    await archive.keep([(COMMITMENT, BLOB)])
    file_of(tmp_path).write_bytes(b"a blab")
    with pytest.raises(BlobDamaged):
        await archive.read(COMMITMENT)
    await archive.keep([(COMMITMENT, BLOB)])
    assert await archive.read(COMMITMENT) == BLOB
    with pytest.raises(BlobMissing):
        await archive.read(commit_to(b"another"))


def test_unsynced_name_is_synced_when_blob_is_kept_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[Path] = []

    async def keep(archive: Archive) -> None:
        await archive.keep([(COMMITMENT, BLOB)])

    run(tmp_path, keep)
    monkeypatch.setattr("weft.ledger.availability.archive.sync_directory", synced.append)
    run(tmp_path, keep)
    assert sorted(synced) == [tmp_path / "blobs", file_of(tmp_path).parent]


def test_blob_is_synced_before_and_after_rename(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Only a power cut would show the difference, so the test records the calls.
    done: list[str] = []
    sync, rename = os.fsync, Path.replace

    def record_sync(descriptor: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        done.append(f"sync {path.name}" if path.is_dir() else f"sync {path.read_bytes()!r}")
        sync(descriptor)

    def record_rename(path: Path, target: Path) -> Path:
        done.append(f"rename {target.name}")
        return rename(path, target)

    async def scenario(archive: Archive) -> None:
        monkeypatch.setattr(os, "fsync", record_sync)
        monkeypatch.setattr(Path, "replace", record_rename)
        await archive.keep([(COMMITMENT, BLOB)])
        monkeypatch.undo()

    run(tmp_path, scenario)
    assert done[:2] == [f"sync {BLOB!r}", f"rename {COMMITMENT}"]
    assert sorted(done[2:]) == sorted([f"sync {COMMITMENT[:2]}", "sync blobs"])


async def test_locations_are_listed_in_order(archive: Archive) -> None:
    locations = [
        Location(height, ordinal, commit_to(b"%d %d" % (height, ordinal)), b"%d %d" % (height, ordinal))
        for height in (1, 2, 4)
        for ordinal in (0, 1)
    ]
    await archive.note(locations[::-1])
    assert await archive.locations(0, 0, 10, 10) == locations
    assert await archive.locations(1, 1, 4, 10) == locations[1:4]
    assert await archive.locations(2, 0, 10, 2) == locations[2:4]


def test_sent_blobs_are_remembered_until_settled(tmp_path: Path) -> None:
    async def send(archive: Archive) -> None:
        await archive.note_sent([b"one", b"two", b"three"], 5)
        await archive.note_sent([b"one"], 9)

    async def later(archive: Archive) -> None:
        assert await archive.sent([b"one", b"two", b"four"]) == {b"one": 5, b"two": 5}
        await archive.note([Location(6, 0, COMMITMENT, b"one")])
        await archive.forget_sent([b"two"])
        assert await archive.sent([b"one", b"two", b"three"]) == {b"three": 5}

    run(tmp_path, send)
    run(tmp_path, later)


async def test_adjacent_heights_join_and_gaps_stay(archive: Archive) -> None:
    assert await archive.span_from(0, with_old=True) is None
    for first, last in ((5, 9), (10, 12), (4, 4), (20, 21)):
        await archive.cover(Span(first, last))
    assert (await archive.span_from(0), await archive.span_from(13)) == ((4, 12), (20, 21))
    await archive.cover(Span(11, 19))
    assert await archive.span_from(0) == (4, 21)


def test_invalid_index_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / INDEX_NAME).write_bytes(b"a letter to a friend" * 100)
    with pytest.raises(LayerFailed, match=INDEX_NAME):
        Archive(tmp_path, layer="celestia")
