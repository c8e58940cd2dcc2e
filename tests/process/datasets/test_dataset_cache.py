"""The dataset cache through `weftcache::`, over a local folder and an HTTP server that counts its requests."""

import errno
import multiprocessing
import os
import pickle
import random
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import fsspec
import pytest
from fsspec.tests import abstract

from harness.waiting import wait_until
from tests.process.conftest import MIB, Pool, content_of
from weft.client.datasets import filesystem, local_source, mount_table
from weft.client.datasets.file_version import BLOCK_BYTES
from weft.client.datasets.filesystem import WeftCacheFileSystem
from weft.client.datasets.local_source import LocalSource
from weft.client.datasets.shared_store import SharedStore
from weft.model.errors import BadArgument

pytestmark = pytest.mark.process

CONTENT = content_of(9 * MIB + 77)


@pytest.fixture(autouse=True)
def new_files_are_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.client.datasets.source._SETTLED_NS", -1)


@pytest.fixture(autouse=True)
def empty_caches(pool: Pool) -> None:
    for cache in pool.cluster.caches():
        pool.cluster.cache(cache.name).delete()
    filesystem._dataset.cache_clear()


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """The requests to local sources, and the `bytes` that they have read."""
    counted: Counter[str] = Counter()

    def count(owner: Any, name: str) -> None:
        method = getattr(owner, name)

        def counting(*arguments: Any) -> Any:
            counted.update({name: 1, "bytes": len(arguments[2]) if name == "read_into" else 0})
            return method(*arguments)

        monkeypatch.setattr(owner, name, counting)

    for name in ("stat", "list", "open"):
        count(LocalSource, name)
    count(local_source._LocalFile, "read_into")
    return counted


def cached(pool: Pool, **options: Any) -> Any:
    """A file system with no state, as in another process."""
    filesystem._dataset.cache_clear()
    return WeftCacheFileSystem(url=pool.url, secret=pool.secret, **options)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (path := tmp_path / "file").write_bytes(CONTENT)
    return path


def test_concurrent_readers_fetch_each_byte_once(pool: Pool, file: Path, calls: Counter[str]) -> None:
    def read(system: Any) -> bytes:
        with system.open(file) as opened:
            return b"".join(iter(lambda: opened.read(100_000), b""))

    with ThreadPoolExecutor(4) as threads:
        assert set(threads.map(read, [cached(pool) for _ in range(4)])) == {CONTENT}
    assert (calls["bytes"], calls["read_into"] < 20) == (len(CONTENT), True)
    counts = pool.cluster.cache("datasets").stats().total
    assert (counts.source_bytes, counts.misses, counts.hits) == (len(CONTENT), 37, 3 * 37)
    wait_until(lambda: "9.0 MiB" in pool.command("cache", "list").stdout.partition("75%")[2])
    wait_until(lambda: "9.0 MiB" in pool.command("top").stdout.partition("75%")[2])


def test_any_range_is_right_and_a_small_one_moves_one_block(pool: Pool, file: Path, calls: Counter[str]) -> None:
    system, rng = cached(pool), random.Random(1)
    assert (system.cat_file(file, 5 * MIB, 5 * MIB + 4096), calls["bytes"]) == (CONTENT[5 * MIB :][:4096], BLOCK_BYTES)
    with system.open(file) as opened:
        for _ in range(300):
            offset = opened.seek(rng.choice([opened.tell(), rng.randrange(10 * MIB)]))
            size = rng.choice([0, 1, 5000, BLOCK_BYTES, 5 * MIB])
            assert opened.read(size) == CONTENT[offset : offset + size]
        opened.seek(-9, os.SEEK_END)
        with pickle.loads(pickle.dumps(opened)) as again:
            assert again.read() == CONTENT[-9:]
    assert system.cat_file(file, -9, -2) == CONTENT[-9:-2]


def test_warm_immutable_source_gets_no_request(pool: Pool, tmp_path: Path, calls: Counter[str]) -> None:
    (tmp_path / "a").mkdir()
    for number in range(20):
        (tmp_path / f"a/{number}").write_bytes(CONTENT[:number])
    (tmp_path / "link").symlink_to("a/7")

    def epoch(system: Any) -> dict[str, bytes]:
        assert not system.exists(tmp_path / "a/none")
        return system.cat([*system.find(tmp_path)])

    first = epoch(cached(pool, immutable=True, fo=tmp_path))
    assert (len(first), first[f"{tmp_path}/link"]) == (21, CONTENT[:7])
    calls.clear()
    assert (epoch(cached(pool, immutable=True, fo=tmp_path)), +calls) == (first, {})
    epoch(cached(pool))
    assert (calls["open"], calls["bytes"]) == (21, 0)


@pytest.mark.parametrize("options", [{}, {"ttl": 600}, {"immutable": True}], ids=str)
def test_another_users_listing_is_not_shown(pool: Pool, file: Path, monkeypatch: pytest.MonkeyPatch, options) -> None:
    def refuse(*_: Any) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    assert cached(pool, **options).ls(file.parent, detail=False) == [str(file)]
    other = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other)
    monkeypatch.setattr(LocalSource, "list", refuse)
    with pytest.raises(PermissionError):
        cached(pool, **options).ls(file.parent)


def test_new_dataset_beside_an_immutable_one_is_found(pool: Pool, tmp_path: Path) -> None:
    options = {"weftcache": {"url": pool.url, "secret": pool.secret, "immutable": True}}
    systems = []
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").touch()
        system, root = fsspec.url_to_fs(f"weftcache::file://{tmp_path}/{name}", **options)
        assert (system.isdir(root), system.find(root)) == (True, [f"{root}/file"])
        systems.append(system)
    assert systems[0]._dataset is systems[1]._dataset, "each URL has connections of its own"


def test_listings_and_attributes_are_the_sources_by_default(pool: Pool, file: Path) -> None:
    system = cached(pool, fo=str(file.parent))
    assert (system.glob(f"{file.parent}/*"), system.size(file)) == ([str(file)], len(CONTENT))
    (new := file.with_name("new")).touch()
    file.write_bytes(b"short")
    for one in (system, cached(pool)):
        assert (one.glob(f"{file.parent}/*"), one.exists(new), one.size(file)) == ([str(file), str(new)], True, 5)


def test_open_file_shows_what_is_appended(pool: Pool, file: Path) -> None:
    with cached(pool).open(str(file)) as reader, file.open("ab", 0) as writer:
        assert reader.read(10) == CONTENT[:10]
        writer.write(b"one")
        assert reader.read() == CONTENT[10:] + b"one"
        writer.write(b"two")
        assert reader.read(100) == b"two"
        writer.write(b"three")
        assert reader.seek(0, os.SEEK_END) == file.stat().st_size


def test_changes_appear_within_the_ttl(pool: Pool, file: Path) -> None:
    system = cached(pool, ttl=1)
    assert (system.ls(file.parent, detail=False), system.cat(file)) == ([str(file)], CONTENT)
    file.write_bytes(b"new")
    (file.parent / "more").touch()
    assert system.cat(file) == b"new"
    wait_until(lambda: [one["size"] for one in system.ls(file.parent)] == [3, 0])
    file.unlink()
    wait_until(lambda: not system.exists(file))


def replace(path: Path) -> None:
    (new := path.with_name("new")).write_bytes(CONTENT[::-1])
    new.replace(path)


def append(path: Path) -> None:
    with path.open("ab") as opened:
        opened.write(b"more")


@pytest.mark.parametrize("change", [replace, append, Path.unlink, lambda path: path.chmod(0o600)])
def test_open_file_survives_what_it_survives_at_the_source(pool: Pool, file: Path, change: Any) -> None:
    with cached(pool).open(file) as opened:
        first = opened.read(10)
        change(file)
        assert first + opened.read() == CONTENT + b"more" * (change is append)


@pytest.mark.parametrize("immutable", [False, True])
@pytest.mark.parametrize("length", [-MIB, None, MIB])
def test_overwritten_file_is_never_mixed(pool: Pool, file: Path, immutable: bool, length: int | None) -> None:
    new = (CONTENT[::-1] * 2)[: len(CONTENT) + (length or 0)]
    with cached(pool, immutable=immutable).open(file) as opened, cached(pool).open(file) as unread:
        opened.read(10)
        before = file.stat()
        file.write_bytes(new)
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns + immutable))
        with pytest.raises(OSError, match=r"overwritten|declared immutable") as raised:
            opened.read()
        assert raised.value.errno == errno.ESTALE
        unread.seek(MIB)
        assert unread.read() == new[MIB:]
    assert cached(pool).cat(file) == new


def test_file_that_may_still_change_unnoticed_is_not_cached(
    pool: Pool, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.client.datasets.source._SETTLED_NS", 10**12)
    assert cached(pool).cat(file) == CONTENT
    assert pool.cluster.cache("datasets").stats().total.blocks == 0


def test_reads_go_to_the_source_without_lenders_or_a_cluster(
    pool: Pool, file: Path, caplog: pytest.LogCaptureFixture
) -> None:
    assert WeftCacheFileSystem(url=pool.url, secret="wrong" * 8, immutable=True).cat(file) == CONTENT
    assert "cache 'datasets'" in caplog.text
    with cached(pool).open(file) as opened:
        first = opened.read(MIB)
        for node in pool.nodes.values():
            node.child.kill()
        assert first + opened.read() == CONTENT


def test_claim_of_a_killed_reader_expires_and_that_of_a_slow_one_does_not(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.client.datasets.shared_store._LEASE_MS", 1500)
    monkeypatch.setattr("weft.client.datasets.shared_store._RENEWAL_S", 0.1)
    holder, other = (SharedStore(lambda: pool.cluster, "datasets") for _ in range(2))
    assert holder._claim([b"killed"], [memoryview(b"")], is_data=False) == [None]

    def slow_fetch() -> bytes:
        # It lasts until a claim that was made just after this one has expired.
        assert holder._claim([b"later"], [memoryview(b"")], is_data=False) == [None]
        assert other.record(b"later", 60, lambda: b"taken over") == b"taken over"
        assert other._claim([b"slow"], [memoryview(b"")], is_data=False) == [-1]
        return b"slow"

    assert holder.record(b"slow", 60, slow_fetch) == other.record(b"slow", 60, bytes) == b"slow"
    assert other.record(b"killed", 60, lambda: b"taken over") == b"taken over"


def test_half_of_a_dataset_stays_until_another_is_read(pool: Pool, tmp_path: Path, calls: Counter[str]) -> None:
    pool.cluster.cache("half", "8MiB")
    system, rng = cached(pool, cache="half", immutable=True), random.Random(1)

    def hit_rates(name: str, count: int) -> Iterator[float]:
        paths = [tmp_path / name / str(number) for number in range(count)]
        paths[0].parent.mkdir()
        for path in paths:
            path.write_bytes(CONTENT[:32768])
        for _ in range(5):
            calls.clear()
            rng.shuffle(paths)
            assert all(system.cat_file(path) == CONTENT[:32768] for path in paths)
            yield 1 - calls["open"] / count

    assert min(list(hit_rates("first", 512))[1:]) >= 0.45
    assert list(hit_rates("second", 192))[-1] >= 0.9


class Server(BaseHTTPRequestHandler):
    """Serves one file at any path. A query makes it ignore ranges."""

    requests: Counter[str] = Counter()  # noqa: RUF012

    def do_HEAD(self) -> None:
        self.answer(CONTENT, 200)

    def do_GET(self) -> None:
        first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
        self.answer(*((CONTENT, 200) if "?" in self.path else (CONTENT[first : last + 1], 206)))

    def answer(self, content: bytes, status: int) -> None:
        self.requests[self.command] += 1
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(content if self.command == "GET" else b"")

    def log_message(self, *_: Any) -> None:
        pass


def read_url(url: str, options: dict[str, Any]) -> bytes:
    with fsspec.open(url, weftcache=options) as opened:
        return opened.read()


@pytest.mark.parametrize("query", ["", "?whole"])
def test_url_is_cached_for_forked_workers(pool: Pool, query: str) -> None:
    pytest.importorskip("aiohttp", reason="`make test-datasets` installs it")
    with ThreadingHTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        arguments = (
            f"weftcache::http://127.0.0.1:{server.server_port}/file{query}",
            {"url": pool.url, "secret": pool.secret},
        )
        assert read_url(*arguments) == CONTENT
        Server.requests.clear()
        with multiprocessing.get_context("fork").Pool(2) as workers:
            assert workers.starmap(read_url, [arguments] * 2) == [CONTENT] * 2
        server.shutdown()
    assert Server.requests == {"HEAD": 2}


def test_open_file_continues_in_a_forked_child(pool: Pool, file: Path) -> None:
    with cached(pool).open(file) as opened:
        first = opened.read(MIB) + opened.read(MIB)
        child = multiprocessing.get_context("fork").Process(target=lambda: os._exit(first + opened.read() != CONTENT))
        child.start()
        child.join(60)
        assert (child.exitcode, first + opened.read()) == (0, CONTENT)


def test_recursive_cat_returns_the_files_as_the_source_does(pool: Pool, tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "file").write_bytes(b"1")
    assert cached(pool).cat(str(tmp_path), recursive=True) == {f"{tmp_path}/folder/file": b"1"}


def test_get_file_takes_the_positional_arguments_of_fsspec(pool: Pool, file: Path, tmp_path: Path) -> None:
    with (tmp_path / "copy").open("wb") as copy:
        cached(pool).get_file(str(file), None, fsspec.Callback(), copy)
    assert (tmp_path / "copy").read_bytes() == CONTENT


def test_libraries_read_through_it_and_cannot_write(pool: Pool, tmp_path: Path) -> None:
    import pandas as pd  # `make test` imports this file without these packages.
    import pyarrow.dataset

    frame = pd.DataFrame({"year": [1, 1, 2], "price": [0.5, 1.5, 2.5]})
    frame.to_parquet(tmp_path / "sales", partition_cols=["year"])
    url, options = f"weftcache::file://{tmp_path}/sales", {"weftcache": {"url": pool.url, "secret": pool.secret}}
    assert pd.read_parquet(url, storage_options=options)["price"].tolist() == [0.5, 1.5, 2.5]
    assert pyarrow.dataset.dataset(f"{tmp_path}/sales", filesystem=cached(pool)).count_rows() == 3
    assert len(pool.cluster.load(url, storage_options=options).open()) == 3
    with pytest.raises(OSError, match="read-only"):
        frame.to_csv(f"{url}.csv", storage_options=options)
    with pytest.raises(OSError, match="read-only"):
        cached(pool).rm(tmp_path / "sales", recursive=True)
    with pytest.raises(BadArgument, match="no option 'anon'"):
        cached(pool, anon=True)
    assert [path.name for path in tmp_path.iterdir()] == ["sales"]


def test_linked_folder_is_scanned_as_without_the_cache(pool: Pool, tmp_path: Path) -> None:
    import pyarrow.parquet

    (tmp_path / "a").mkdir()
    (tmp_path / "b").symlink_to("a")
    pyarrow.parquet.write_table(pyarrow.table({"n": [1]}), tmp_path / "a/part.parquet")
    assert cached(pool).find(tmp_path) == fsspec.filesystem("file").find(tmp_path)
    assert pyarrow.parquet.read_table(str(tmp_path), filesystem=cached(pool)) == pyarrow.parquet.read_table(tmp_path)
    options = {"weftcache": {"url": pool.url, "secret": pool.secret}}
    assert len(pool.cluster.load(f"weftcache://::file://{tmp_path}", "linked", storage_options=options).open()) == 2


def test_exit_waits_until_arrow_has_released_its_files(pool: Pool, tmp_path: Path) -> None:
    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.table({"price": [1.5, 2.5]}), tmp_path / "sales")
    child = pool.run("exit_during_arrow_cleanup", tmp_path / "sales")
    assert (child.wait(60), child.lines) == (0, [])


def test_warm_command_reads_everything_once(pool: Pool, file: Path, calls: Counter[str]) -> None:
    (file.parent / "folder").mkdir()
    (file.parent / "folder/small").write_text("small")
    (file.parent / "folder/loop").symlink_to(file.parent)
    assert "read 2 files, 9.0 MiB" in pool.command("cache", "warm", "--immutable", str(file.parent)).stdout
    calls.clear()
    assert (cached(pool, immutable=True).cat(file), +calls) == (CONTENT, {})
    assert "No such file" in pool.command("cache", "warm", str(file.parent / "none")).stderr


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("0:9 / /data rw - nfs4 nas:/export rw", "0:7 / /data rw - nfs4 nas:/export rw", True),
        ("0:9 / /data rw - nfs4 nas:/export rw", "0:9 / /data rw - nfs4 other:/export rw", False),
        ("0:9 /a /data rw - nfs4 nas:/export rw", "0:9 /b /data rw - nfs4 nas:/export rw", False),
        ("8:1 / /data rw - ext4 /dev/sda1 rw", "8:1 / /data rw - ext4 /dev/sda1 rw", False),
        ("0:9 / /data rw - nfs localhost:/x rw", "0:9 / /data rw - nfs localhost:/x rw", False),
        ("0:9 / /data rw - fuse.s3fs s3fs rw", "0:9 / /data rw - fuse.s3fs s3fs rw", False),
        ("0:9 / /data rw - fuse.rclone remote:x rw", "0:9 / /data rw - fuse.rclone remote:x rw", False),
        ("0:9 / /data rw - fuse.sshfs nas:x rw", "0:9 / /data rw - fuse.sshfs nas:x rw", False),
        ("0:9 / /data rw - fuse.sshfs nas:/x rw", "0:7 / /data rw - fuse.sshfs nas:/x rw", True),
        ("0:9 / /data rw - ceph nas:/ mds_namespace=a", "0:9 / /data rw - ceph nas:/ mds_namespace=b", False),
    ],
)
def test_path_is_the_same_file_on_two_hosts_only_on_the_same_server(
    monkeypatch: pytest.MonkeyPatch, first: str, second: str, is_same: bool
) -> None:
    def name_on(host: str, mount: str) -> bytes:
        monkeypatch.setattr(mount_table, "machine_id", lambda: host)
        monkeypatch.setattr(Path, "read_bytes", lambda _: f"1 0 8:0 / / rw - ext4 /dev/root rw\n2 1 {mount}\n".encode())
        return mount_table.MountTable().locate("/data/train/file").name

    assert (name_on("ada", first) == name_on("bob", second)) == is_same


class Seeded(WeftCacheFileSystem):
    """fsspec's tests prepare their files through the file system under test. Here that goes to the source."""

    def __getattribute__(self, name: str) -> Any:
        is_write = name in ("mkdir", "makedirs", "touch", "pipe", "rm")
        return getattr(super().__getattribute__("fs"), name) if is_write else super().__getattribute__(name)


class TestFsspecGet(abstract.AbstractGetTests, abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, pool: Pool) -> Any:
        return Seeded(target_options={"auto_mkdir": True}, url=pool.url, secret=pool.secret, ttl=1e-6)

    @pytest.fixture
    def fs_path(self, tmp_path: Path) -> str:
        return str(tmp_path / "remote")
