"""Named objects: from the command line, from programs, and as a file system."""

import contextlib
import gc
import hashlib
import json
import os
import resource
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import fsspec
import pytest

import weft
from tests.process.object_cluster import DEADLINE_S, ObjectCluster, object_cluster, sha256_of
from tests.process.objects.test_objects import content_of
from weft.client.filesystem import WeftFileSystem
from weft.model.errors import BadArgument, InvalidField, ObjectNotFound, ObjectReplaced, ObjectUnavailable
from weft.model.object import CHUNK_BYTES

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def one_node() -> Iterator[ObjectCluster]:
    with object_cluster("a") as nodes:
        yield nodes


def test_file_is_found_by_name_and_hash_prefix(one_node: ObjectCluster, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(content_of(1, 100_000))
    put = one_node.command("put", str(tmp_path / "file"), "--name", "data/train.parquet")
    object_hash = put.stdout.decode().strip()
    assert object_hash == sha256_of(tmp_path / "file"), put.stderr
    for known_as in ("data/train.parquet", object_hash[:16], object_hash):
        assert one_node.command("get", known_as).stdout == content_of(1, 100_000)
    part = one_node.command("get", "data/train.parquet", "--offset", "1000", "--size", "1KiB")
    assert part.stdout == content_of(1, 100_000)[1000:2024]
    [listed] = json.loads(one_node.command("object", "names", "data", "--json").stdout)
    assert (listed["name"], listed["hash"], listed["size"]) == ("data/train.parquet", object_hash, 100_000)
    assert one_node.command("get", "data/none").stderr.startswith(b"weft: no object is named 'data/none'. ")


def test_name_moves_and_old_object_stays(one_node: ObjectCluster) -> None:
    cluster = one_node.cluster
    first, second = cluster.put(b"first", name="moved"), cluster.put(b"second", name="moved")
    assert (cluster.get("moved"), cluster.get(first)) == (b"second", b"first")

    cluster.ask(cluster.coordinator.name_object("other", second))
    cluster.objects.remove("moved")
    assert cluster.get("other") == b"second", "an object with another name was removed"
    cluster.objects.remove("other")
    with pytest.raises(ObjectNotFound):
        cluster.get(second)


def test_part_of_object_replaces_file_only_when_complete(one_node: ObjectCluster, tmp_path: Path) -> None:
    one_node.cluster.put(b"0123456789", name="digits")
    target = tmp_path / "part"
    target.write_bytes(b"earlier")
    assert one_node.command("get", "digitz", "--size", "4", "-o", str(target)).returncode == 1
    assert target.read_bytes() == b"earlier"
    assert one_node.command("get", "digits", "--offset", "2", "--size", "4", "-o", str(target)).returncode == 0
    assert target.read_bytes() == b"2345"
    failed = one_node.command("get", "digits", "--size", "4", "-o", str(tmp_path / "missing" / "part"))
    assert failed.stderr.decode() == f"weft: {tmp_path}/missing/part cannot be written: No such file or directory\n"


def test_removed_name_stands_for_no_other_object(one_node: ObjectCluster) -> None:
    cluster = one_node.cluster
    other = cluster.put(b"unrelated")
    short, long = other[:6], other[:16]
    for name in (short, long):
        cluster.put(b"named " + name.encode(), name=name)
        cluster.objects.remove(name)
        with pytest.raises(ObjectNotFound, match="give all 64 digits"):
            cluster.objects.remove(name)
    with pytest.raises(ObjectNotFound, match="give at least 16 digits"):
        cluster.get(short)
    assert cluster.get(long) == cluster.get(other) == b"unrelated"
    cluster.objects.remove(other)
    with pytest.raises(ObjectNotFound):
        cluster.get(other)


@pytest.mark.parametrize("name", ["", "/a", "a/", "a//b", "../a", "a\nb", "f" * 64, "x" * 513])
def test_invalid_name_is_rejected_before_upload(one_node: ObjectCluster, name: str) -> None:
    with pytest.raises(InvalidField):
        one_node.cluster.put(b"never stored", name=name)


def test_part_of_object_is_read(one_node: ObjectCluster) -> None:
    content = content_of(2, 2 * CHUNK_BYTES + 1000)
    one_node.cluster.put(content, name="large")
    with one_node.cluster.open("large") as file:
        assert file.seek(-1000, os.SEEK_END) == 2 * CHUNK_BYTES
        assert file.read() == content[-1000:]
        file.seek(CHUNK_BYTES - 10)
        assert file.read(20) == content[CHUNK_BYTES - 10 : CHUNK_BYTES + 10]
        with pytest.raises(BadArgument):
            file.seek(-1)


@pytest.fixture
def weft_addresses(one_node: ObjectCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Have fsspec open `weft://` addresses on the cluster of one node."""
    fsspec.register_implementation("weft", WeftFileSystem, clobber=True)
    monkeypatch.setenv("WEFT_SECRET", one_node.cluster.secret.decode())
    monkeypatch.setenv("WEFT_COORDINATOR", one_node.url)


@pytest.mark.parametrize("mode", ["w", "wb"])
@pytest.mark.usefixtures("weft_addresses")
def test_failed_write_keeps_earlier_object(one_node: ObjectCluster, mode: str) -> None:
    one_node.cluster.put(b"good", name="kept")
    half = "half" if mode == "w" else b"half"

    def write(file: Any) -> None:
        with file as opened:
            opened.write(half)
            raise LookupError

    for file in (fsspec.open("weft://kept", mode), fsspec.filesystem("weft").open("kept", mode)):
        with pytest.raises(LookupError, match="weft://kept was not stored"):
            write(file)
    assert one_node.cluster.get("kept") == b"good"


@pytest.mark.usefixtures("weft_addresses")
def test_file_that_is_closed_in_an_except_block_is_stored(one_node: ObjectCluster) -> None:
    results = fsspec.filesystem("weft").open("progress", "w")
    try:
        with contextlib.nullcontext():
            results.write("hours of work")
            raise KeyboardInterrupt
    except KeyboardInterrupt:
        results.close()
    assert one_node.cluster.get("progress") == b"hours of work"


@pytest.mark.usefixtures("weft_addresses")
def test_file_that_a_programs_context_manager_closes_is_stored(one_node: ObjectCluster) -> None:
    @contextlib.contextmanager
    def saving():
        results = fsspec.filesystem("weft").open("saved", "w")
        try:
            yield results
        except KeyboardInterrupt:
            results.close()

    with saving() as results:
        results.write("hours of work")
        raise KeyboardInterrupt
    assert one_node.cluster.get("saved") == b"hours of work"


@pytest.mark.usefixtures("weft_addresses")
def test_refused_file_leaves_an_equal_object(one_node: ObjectCluster) -> None:
    precious = one_node.cluster.put(b"precious")
    file = fsspec.filesystem("weft").open("taken", "xb")
    file.write(b"precious")
    one_node.cluster.put(b"first", name="taken")
    with pytest.raises(FileExistsError):
        file.close()
    assert one_node.cluster.get(precious) == b"precious"


@pytest.mark.usefixtures("weft_addresses")
def test_concurrent_appends_are_all_kept(one_node: ObjectCluster) -> None:
    # The second round has equal lines, which make equal objects.
    for lines in ([b"a", b"b", b"c"], [b"x", b"x"]):
        files = [fsspec.filesystem("weft").open("appended", "ab") for _ in lines]
        for file, line in zip(files, lines, strict=True):
            file.write(line)
            file.close()
    assert one_node.cluster.get("appended") == b"abcxx"
    with pytest.raises(ObjectNotFound):
        one_node.cluster.get(hashlib.sha256(b"b").hexdigest())


@pytest.mark.usefixtures("weft_addresses")
def test_rename_keeps_what_is_appended_meanwhile(one_node: ObjectCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    system, copy = fsspec.filesystem("weft"), WeftFileSystem.cp_file

    def copy_and_append(*arguments: Any, **options: Any) -> None:
        copy(*arguments, **options)
        with system.open("rotated", "ab") as file:
            file.write(b"2")

    one_node.cluster.put(b"1", name="rotated")
    monkeypatch.setattr(WeftFileSystem, "cp_file", copy_and_append)
    system.mv("rotated", "rotated.1")
    assert (system.exists("rotated"), system.cat_file("rotated.1")) == (False, b"12")


@pytest.mark.usefixtures("weft_addresses")
def test_close_fails_rather_than_replace_what_was_not_read(one_node: ObjectCluster) -> None:
    created = fsspec.filesystem("weft").open("contested", "xb")
    one_node.cluster.put(b"first", name="contested")
    edited = fsspec.filesystem("weft").open("contested", "ab")
    edited.seek(0)
    edited.write(b"F")
    one_node.cluster.put(b"second", name="contested")
    with pytest.raises(FileExistsError):
        created.close()
    with pytest.raises(ObjectReplaced):
        edited.close()
    assert one_node.cluster.get("contested") == b"second"


@pytest.mark.usefixtures("weft_addresses")
def test_file_can_be_written_while_exception_is_handled(one_node: ObjectCluster) -> None:
    try:
        raise LookupError
    except LookupError:
        with fsspec.open("weft://report", "w") as file:
            file.write("what failed")
        later = fsspec.open("weft://later", "w").open()
    later.write("and what did not")
    later.close()
    assert one_node.cluster.get("report") == b"what failed"
    assert one_node.cluster.get("later") == b"and what did not"


@pytest.mark.usefixtures("weft_addresses")
def test_fsspec_opens_named_objects() -> None:
    with fsspec.open("weft://tables/year=2026/one.csv", "wb") as file:
        file.write(b"a,b\n1,2\n")
    with fsspec.open("weft://tables/year=2026/one.csv", "r") as text:
        assert text.read() == "a,b\n1,2\n"
    system = fsspec.filesystem("weft")
    assert system.ls("weft://tables", detail=False) == ["tables/year=2026"]
    assert system.find("weft://tables") == ["tables/year=2026/one.csv"]
    assert system.cat_file("weft://tables/year=2026/one.csv", start=2, end=3) == b"b"
    assert system.cat_file("weft://tables/year=2026/one.csv", start=-2) == b"2\n"
    system.mv("weft://tables/year=2026/one.csv", "weft://tables/two.csv")
    assert system.ls("tables", detail=False) == ["tables/two.csv"]
    with pytest.raises(TypeError), system.open("tables/half.csv", "wb") as file:
        file.write("not bytes")
    assert not system.exists("tables/half.csv"), "an unfinished file has a name"
    system.rm("weft://tables", recursive=True)
    assert not system.exists("weft://tables/two.csv")
    with pytest.raises(FileNotFoundError):
        system.open("tables/two.csv")


@pytest.mark.usefixtures("weft_addresses")
def test_transaction_stores_all_files_or_none(one_node: ObjectCluster) -> None:
    system = fsspec.filesystem("weft")
    with system.transaction:
        system.pipe("results/one", b"1")
        assert not system.exists("results/one")
    with pytest.raises(TypeError), system.transaction:
        system.pipe({"results/two": b"2", "results/three": "not bytes"})
    assert system.find("results") == ["results/one"]
    assert one_node.cluster.get("results/one") == b"1"


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
def test_file_that_is_open_at_the_end_of_its_transaction_shares_the_outcome() -> None:
    system = fsspec.filesystem("weft")
    # fsspec's compressors do not close the file below them.
    with system.transaction, system.open("late/packed", "wb", compression="gzip") as packed:
        packed.write(b"1")
    with system.transaction:
        kept = system.open("late/kept", "w")
        kept.write("2")
    with contextlib.suppress(KeyError), system.transaction:
        dropped = system.open("late/dropped", "wb")
        raise KeyError
    kept.close()
    dropped.close()
    assert system.find("late") == ["late/kept", "late/packed"]
    assert (system.cat_file("late/packed", compression="gzip"), system.cat_file("late/kept")) == (b"1", b"2")


@pytest.mark.usefixtures("weft_addresses")
def test_transaction_omits_text_file_that_an_exception_left() -> None:
    system = fsspec.filesystem("weft")
    with system.transaction, contextlib.suppress(KeyError), system.open("left/half", "w") as half:
        half.write("1")
        raise KeyError
    assert not system.exists("left/half")


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
@pytest.mark.parametrize("compression", ["gzip", "bz2", "xz", "zip", "zstd"])
def test_compressed_file_is_not_stored_after_a_caught_exception(compression: str) -> None:
    system = fsspec.filesystem("weft")
    name = f"halves/{compression}"
    system.pipe_file(name, b"earlier")
    for mode, content in (("wb", b"1"), ("w", "1")):
        for surrounding in (lambda: system.transaction, contextlib.nullcontext):
            with surrounding(), pytest.raises(KeyError) as left:  # noqa: PT012, SIM117
                with system.open(name, mode, compression=compression) as half:
                    half.write(content)
                    raise KeyError
            notes = getattr(left.value, "__notes__", [])
            del half, left
            gc.collect()
            assert system.cat_file(name) == b"earlier"
            assert f"weft://{name} was not stored" in "".join(notes)


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("mode", ["wb", "ab", "w"])
@pytest.mark.parametrize("has_frame", [False, True])
def test_compressor_that_closes_without_writing_stores_nothing_after_an_exception(
    has_frame: bool, mode: str, in_transaction: bool
) -> None:
    system = fsspec.filesystem("weft")
    system.pipe_file("halves/silent", b"earlier")
    with system.transaction if in_transaction else contextlib.nullcontext():
        with pytest.raises(KeyError) as left, system.open("halves/silent", mode, compression="zstd") as half:  # noqa: PT012
            if has_frame:
                packed = getattr(half, "buffer", half)
                packed.write(b"1")
                packed.flush(packed.FLUSH_FRAME)
                del packed
            raise KeyError
        notes = getattr(left.value, "__notes__", [])
    del half, left
    gc.collect()
    assert system.cat_file("halves/silent") == b"earlier"
    assert "weft://halves/silent was not stored" in "".join(notes)


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
def test_transaction_stores_a_complete_zstd_file() -> None:
    system = fsspec.filesystem("weft")
    with system.transaction:
        with system.open("whole/packed.zst", "w", compression="infer") as packed:
            packed.write("1")
        assert not system.exists("whole/packed.zst")
    assert system.cat_file("whole/packed.zst", compression="zstd") == b"1"


@contextlib.contextmanager
def files_limited_to(size_bytes: int) -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
@pytest.mark.parametrize("in_transaction", [False, True])
def test_file_is_not_stored_if_the_last_write_of_its_compressor_fails(in_transaction: bool) -> None:
    system = fsspec.filesystem("weft")
    system.pipe_file("halves/full", b"earlier")
    with system.transaction if in_transaction else contextlib.nullcontext():
        packed = system.open("halves/full", "wb", compression="bz2")
        packed.write(os.urandom(700_000))
        with files_limited_to(100_000), pytest.raises(OSError, match="too large"):
            packed.close()
    del packed
    gc.collect()
    assert system.cat_file("halves/full") == b"earlier"


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
def test_buffer_that_cannot_be_written_is_reported_without_a_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    system = fsspec.filesystem("weft")
    losses: list[str] = []
    ignored: list[object] = []
    monkeypatch.setattr("weft.client.filesystem.report_loss", losses.append)
    monkeypatch.setattr(sys, "unraisablehook", ignored.append)
    packed = system.open("halves/buffered", "wb", compression="bz2")
    with files_limited_to(1):
        packed.close()
    assert (len(losses), ignored, system.exists("halves/buffered")) == (1, [], False)


@pytest.mark.usefixtures("weft_addresses")
def test_file_is_not_stored_after_a_failed_write_that_was_caught() -> None:
    system = fsspec.filesystem("weft")
    system.pipe_file("halves/caught", b"earlier")
    file = system.open("halves/caught", "wb")
    with files_limited_to(100_000), pytest.raises(OSError, match="too large") as failure:
        file.write(bytes(700_000))
    with pytest.raises(OSError, match="was not stored, because a write failed"):
        file.close()
    assert system.cat_file("halves/caught") == b"earlier"
    assert "weft://halves/caught was not stored" in "".join(failure.value.__notes__)


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
def test_compressed_file_is_stored_if_it_is_closed_in_an_except_block() -> None:
    system = fsspec.filesystem("weft")
    with system.transaction:
        kept = system.open("halves/kept", "wb", compression="gzip")
        try:
            kept.write(b"1")
            raise KeyError
        except KeyError:
            kept.close()
    del kept
    gc.collect()
    assert system.cat_file("halves/kept", compression="gzip") == b"1"


@pytest.mark.usefixtures("weft_addresses")
def test_file_that_is_closed_after_its_failed_transaction_keeps_no_descriptor() -> None:
    system = fsspec.filesystem("weft")
    with contextlib.suppress(KeyError), system.transaction:
        dropped = system.open("left/dropped", "wb")
        raise KeyError
    scratch = Path(f"/proc/self/fd/{dropped.fileno()}").readlink()
    dropped.close()
    assert scratch not in [one.resolve() for one in Path("/proc/self/fd").iterdir()]


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
def test_compressed_file_that_cannot_be_stored_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    system = fsspec.filesystem("weft")
    losses: list[str] = []
    monkeypatch.setattr("weft.client.filesystem.report_loss", losses.append)
    with system.open("left/packed", "xb", compression="bz2") as packed:
        packed.write(b"second")
        system.pipe_file("left/packed", b"first")
    [loss] = losses
    assert "weft://left/packed was not stored" in loss


@pytest.mark.usefixtures("weft_addresses")
def test_copies_take_the_positional_arguments_of_fsspec(tmp_path: Path) -> None:
    system, callback = fsspec.filesystem("weft"), fsspec.Callback()
    (tmp_path / "from" / "deep").mkdir(parents=True)
    for name in ("a", "b", "deep/c"):
        (tmp_path / "from" / name).write_bytes(b"1")
    system.put(str(tmp_path / "from"), "places/put", True, callback, 2)
    system.copy("places/put/", "places/copy/", True, 1, "raise")
    system.get("places/put/", f"{tmp_path}/got/", True, callback, 1)
    assert system.find("places/put") == ["places/put/a", "places/put/b", "places/put/deep/c"]
    assert system.find("places/copy") == ["places/copy/a", "places/copy/b"]
    assert sorted(one.name for one in (tmp_path / "got").iterdir()) == ["a", "b"]


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.parametrize("call", ["pipe_file", "put_file"])
def test_mode_create_keeps_a_file_that_came_meanwhile(one_node: ObjectCluster, tmp_path: Path, call: str) -> None:
    system, name = fsspec.filesystem("weft"), f"created/{call}"
    (tmp_path / "file").write_bytes(b"second")
    arguments = (name, b"second") if call == "pipe_file" else (str(tmp_path / "file"), name)
    with pytest.raises(FileExistsError), system.transaction:  # noqa: PT012 - the end of the transaction raises.
        getattr(system, call)(*arguments, mode="create")
        one_node.cluster.put(b"first", name=name)
    assert system.cat_file(name) == b"first"


@pytest.mark.usefixtures("weft_addresses")
def test_object_may_have_name_of_folder(one_node: ObjectCluster, tmp_path: Path) -> None:
    for name, content in {"both/data": b"12345", "both/data/part": b"678", "both/other/one": b"9"}.items():
        one_node.cluster.put(content, name=name)
    system = fsspec.filesystem("weft")
    assert system.find("both") == ["both/data", "both/data/part", "both/other/one"]
    assert system.find("both", maxdepth=1, withdirs=True) == ["both", "both/data", "both/other"]
    assert system.find("both/data") == ["both/data", "both/data/part"]
    assert system.du("both") == 9
    assert system.cat_file("both/data") == b"12345"
    assert sorted(system.glob("both/*")) == ["both/data", "both/other"]
    with pytest.raises(FileExistsError, match="an object and a folder have the same name"):
        system.get("both", str(tmp_path / "copy"), recursive=True)
    system.mv("both", "moved", recursive=True)
    assert system.find("moved") == ["moved/data", "moved/data/part", "moved/other/one"]
    system.rm("moved", recursive=True)
    assert not system.exists("both")
    assert not system.exists("moved")


@pytest.mark.usefixtures("weft_addresses")
@pytest.mark.parametrize("target", ["weft://own/one", "own/", "own"])
def test_moving_file_onto_itself_keeps_it(one_node: ObjectCluster, target: str) -> None:
    one_node.cluster.put(b"precious", name="own/one")
    fsspec.filesystem("weft").mv("own/one", target)
    assert one_node.cluster.get("own/one") == b"precious"


@pytest.mark.usefixtures("weft_addresses")
def test_folder_can_be_moved_into_itself(one_node: ObjectCluster) -> None:
    one_node.cluster.put(b"precious", name="moving/one")
    system = fsspec.filesystem("weft")
    system.mv("moving", "moving/below", recursive=True)
    [left] = system.find("moving")
    assert (left != "moving/one", one_node.cluster.get(left)) == (True, b"precious")


@pytest.mark.usefixtures("weft_addresses")
def test_existing_name_is_no_pattern(one_node: ObjectCluster) -> None:
    for name in ("odd/a*b", "odd/aXb", "odd/[1]", "odd/1"):
        one_node.cluster.put(name.encode(), name=name)
    system = fsspec.filesystem("weft")
    system.rm("odd/a*b")
    system.rm("odd/[1]")
    assert system.find("odd") == ["odd/1", "odd/aXb"]
    system.rm("odd/*")
    assert system.find("odd") == []


@pytest.mark.usefixtures("weft_addresses")
def test_failed_copy_keeps_local_file(one_node: ObjectCluster, tmp_path: Path) -> None:
    object_hash = one_node.cluster.put(b"lost on its disk", name="lost")
    one_node.file_of("a", object_hash).unlink()
    target = tmp_path / "folder" / "target"
    system = fsspec.filesystem("weft")
    one_node.cluster.put(b"good", name="good")
    system.get("good", str(target))
    with pytest.raises(ObjectUnavailable):
        system.get("lost", str(target))
    assert target.read_bytes() == b"good"


def test_shell_completion_offers_names_and_nodes(one_node: ObjectCluster) -> None:
    one_node.cluster.put(b"to complete", name="complete/me")

    def offered(words: str, count: int) -> list[str]:
        environment = {
            **os.environ,
            "WEFT_SECRET": one_node.cluster.secret.decode(),
            "WEFT_COORDINATOR": one_node.url,
            "_WEFT_COMPLETE": "bash_complete",
            "COMP_WORDS": words,
            "COMP_CWORD": str(count),
        }
        completed = subprocess.run(
            [sys.executable, "-m", "weft.cli"], env=environment, capture_output=True, text=True, timeout=DEADLINE_S
        )
        return [line.partition(",")[2] for line in completed.stdout.splitlines()]

    assert offered("weft get comp", 2) == ["complete/me"]
    assert offered("weft node drain ", 3) == ["a"]
    assert offered("weft sta", 1) == ["status"]


@pytest.mark.usefixtures("weft_addresses")
def test_paths_work_as_data_libraries_write_them(one_node: ObjectCluster) -> None:
    system = fsspec.filesystem("weft")
    # DuckDB makes a folder, checks that it is empty, and joins paths with a slash of its own.
    system.mkdir("weft://parts/")
    assert system.ls("weft://parts/") == []
    system.pipe("weft://parts//k=1/data.csv", b"a\n")
    with fsspec.open("weft:///parts/k=1/data.csv", "a") as text:
        text.write("b\n")
    assert system.cat_file(str(Path("weft://parts/./k=1/data.csv"))) == b"a\nb\n"
    assert one_node.cluster.get("weft://parts/k=1/data.csv") == b"a\nb\n"
    with pytest.raises(weft.errors.InvalidField):
        system.open("weft://parts/../x", "wb")


def test_get_of_a_file_name_explains_names(one_node: ObjectCluster, tmp_path: Path) -> None:
    (tmp_path / "a.npy").write_bytes(b"content")
    one_node.cluster.put(tmp_path / "a.npy")
    with pytest.raises(weft.errors.ObjectNotFound, match="weft put FILE --name NAME"):
        one_node.cluster.get("a.npy")


AT_EXIT = {
    "handler": "atexit.register(fs.pipe_file, name, b'kept')",
    "thread": "threading.Thread(target=lambda: (threading.main_thread().join(), fs.pipe_file(name, b'kept'))).start()",
}


def run_until_exit(nodes: ObjectCluster, name: str, statements: str) -> subprocess.CompletedProcess[str]:
    arguments = f"url={nodes.url!r}, secret={nodes.cluster.secret.decode()!r}"
    program = f"import atexit, fsspec, threading; fs = fsspec.filesystem('weft', {arguments}); name = {name!r}"
    command = [sys.executable, "-c", f"{program}\n{statements}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


@pytest.mark.parametrize("how", AT_EXIT)
def test_file_is_stored_while_the_program_exits(one_node: ObjectCluster, how: str) -> None:
    done = run_until_exit(one_node, f"exit/{how}", AT_EXIT[how])
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    assert one_node.cluster.get(f"exit/{how}") == b"kept"


@pytest.mark.parametrize("mode", ["w", "a"])
def test_file_that_is_open_at_exit_fails_the_program(one_node: ObjectCluster, mode: str) -> None:
    done = run_until_exit(one_node, "exit/open", f"file = fs.open(name, {mode!r}); file.write('lost')")
    assert (done.returncode, "weft://exit/open was not stored" in done.stderr) == (1, True), done.stderr
