"""Regions and objects are files in a mounted folder, for any program."""

import errno
import mmap
import os
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

from harness.waiting import wait_until
from tests.process.conftest import MIB, content_of, run_recipe
from tests.process.object_cluster import DEADLINE_S, ObjectCluster, object_cluster
from weft.cli.demo.crew import Child
from weft.frontends.mount.objects import ObjectsFolder
from weft.frontends.mount.obstacles import find_mount_obstacle
from weft.runtime.command_failed import CommandFailed

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_mount_obstacle()) is not None, reason=f"no mounting here: {obstacle}"),
]

CONTENT = content_of(3 * MIB + 77)


@pytest.fixture(scope="module")
def nodes() -> Iterator[ObjectCluster]:
    with object_cluster("a", flags=("--lend", "64MiB")) as made:
        yield made


def mount(nodes: ObjectCluster, folder: Path, *name: str) -> Child:
    child = nodes.crew.start("mount", "-m", "weft.cli", "mount", "--coordinator", nodes.url, *name, str(folder))
    try:
        child.line_with("shows", DEADLINE_S)
    except CommandFailed:
        # What root gets in a sandbox that forbids the system call.
        if "no FUSE mount helper" in child.last_line:
            pytest.skip(f"this machine does not let root mount: {child.last_line}")
        raise
    return child


@pytest.fixture(scope="module")
def folder(nodes: ObjectCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The mounted folder, shared by the tests."""
    path = tmp_path_factory.mktemp("mounted")
    child = mount(nodes, path)
    yield path
    child.process.terminate()
    assert child.wait(DEADLINE_S) == 0, child.lines


@pytest.fixture(scope="module")
def other(nodes: ObjectCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The objects on another machine, which here is another mount."""
    path = tmp_path_factory.mktemp("other")
    child = mount(nodes, path)
    yield path / "objects"
    child.process.terminate()
    assert child.wait(DEADLINE_S) == 0, child.lines


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_file_copied_into_objects_is_an_object(nodes: ObjectCluster, folder: Path, tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(CONTENT)
    (folder / "objects" / "data").mkdir()
    run("cp", str(tmp_path / "source"), str(folder / "objects/data/copy"))
    assert nodes.cluster.get("data/copy") == CONTENT
    run("cmp", str(tmp_path / "source"), str(folder / "objects/data/copy"))
    assert run("ls", str(folder / "objects/data")) == "copy\n"
    run("rm", "-r", str(folder / "objects/data"))
    assert not list(nodes.cluster.names("data"))


def test_sealed_region_is_replaced_as_its_last_reader_closes(nodes: ObjectCluster, folder: Path) -> None:
    nodes.cluster.region("again", size=3).seal()
    path = folder / "regions/again"
    # The kernel reports a close asynchronously. The timer makes that delay certain.
    (closing := threading.Timer(0.3, path.open("rb").close)).start()
    path.write_bytes(b"new")
    closing.join()
    assert path.read_bytes() == b"new"
    path.unlink()


def test_file_copied_into_regions_is_a_sealed_region(nodes: ObjectCluster, folder: Path, tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(CONTENT)
    run("cp", str(tmp_path / "source"), str(folder / "regions/copy"))
    region = nodes.cluster.region("copy")
    assert (region.sealed, region.size_bytes) == (True, len(CONTENT))
    with region.attach("read") as memory:
        assert memory.read(0, len(CONTENT)) == CONTENT
    with (folder / "regions/copy").open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        assert mapped[MIB - 3 : MIB + 3] == CONTENT[MIB - 3 : MIB + 3]
    with pytest.raises(OSError, match="Read-only"):
        (folder / "regions/copy").open("r+b")
    wait_until(lambda: not nodes.cluster.region("copy").info.attachments)
    (tmp_path / "source").write_bytes(CONTENT[:MIB])
    run("cp", str(tmp_path / "source"), str(folder / "regions/copy"))
    with nodes.cluster.region("copy").attach("read") as memory:
        assert memory.read(0, len(memory)) == CONTENT[:MIB]
    (folder / "regions/copy").unlink()
    assert not nodes.cluster.regions()


def test_region_stays_if_its_new_content_exceeds_the_quota(nodes: ObjectCluster, folder: Path) -> None:
    assert nodes.command("quota", "set", "--default", "2MiB").returncode == 0
    try:
        with (folder / "regions/grown").open("wb", buffering=0) as file:
            for part in (b"old", b"er"):
                file.write(part)
                os.close(os.dup(file.fileno()))
            file.write(CONTENT)
            with pytest.raises(OSError, match="quota"):
                file.close()
        assert nodes.cluster.region("grown").size_bytes == len(b"older")
        (folder / "regions/grown").unlink()
    finally:
        nodes.command("quota", "remove", "--default")


def test_region_of_another_user_stays_if_the_quota_is_used_up(
    nodes: ObjectCluster, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("weft.api.client.own_actor._user_name", lambda _: "eve")
        hers = nodes.cluster.region("hers", size=3).seal()
    assert nodes.command("quota", "set", "--default", "1MiB").returncode == 0
    try:
        with pytest.raises(OSError, match="quota"):
            (folder / "regions/hers").write_bytes(b"newer")
        assert nodes.cluster.region("hers").size_bytes == 3
    finally:
        nodes.command("quota", "remove", "--default")
    hers.delete()


def test_array_is_a_npy_file(nodes: ObjectCluster, folder: Path) -> None:
    array = nodes.cluster.array("features", (3_000, 7), "f4")
    array[...] = expected = np.arange(21_000).reshape(-1, 7)
    assert np.array_equal(np.load(folder / "regions/features"), expected)
    wait_until(lambda: not array.region.info.attachments)
    array[0] = expected[0] = -1
    array.seal()
    assert np.array_equal(np.load(folder / "regions/features"), expected)
    wait_until(lambda: not array.region.info.attachments)
    array.delete()


def test_resized_array_is_read_with_its_new_length(nodes: ObjectCluster, folder: Path) -> None:
    array, file = nodes.cluster.array("growing", 1, "u1"), folder / "regions/growing"
    for length in (5_000, 9_000, 100, 20_000):
        file.stat()  # The kernel caches the size.
        array.unseal().resize(length)
        array[:] = np.frombuffer(CONTENT[:length], "u1")
        array.seal()
        assert file.read_bytes()[4096:] == CONTENT[:length]
        wait_until(lambda: not array.region.info.attachments)
    array.delete()


def test_region_is_written_in_place_at_any_offset(nodes: ObjectCluster, folder: Path) -> None:
    region = nodes.cluster.region("raw", size=8 * MIB).wait_ready()
    expected = bytearray(8 * MIB)
    with (folder / "regions/raw").open("r+b", buffering=0) as file:
        for offset, length in ((0, 5), (4094, 4), (MIB - 1, MIB + 2), (8 * MIB - 7, 7), (5000, 4096)):
            file.seek(offset)
            file.write(CONTENT[:length])
            expected[offset : offset + length] = CONTENT[:length]
        os.fsync(file.fileno())
        # A region does not grow.
        file.seek(8 * MIB - 2)
        assert file.write(b"beyond") == 2
        with pytest.raises(OSError, match="No space"):
            file.write(b"yond")
    expected[-2:] = b"be"
    assert (folder / "regions/raw").read_bytes() == expected
    # The kernel says that a file is closed only after `close` has returned.
    wait_until(lambda: not any(one.info.attachments for one in nodes.cluster.regions()))
    with region.attach("exclusive") as memory:
        assert memory.read(0, 8 * MIB) == expected
    region.delete()


def test_editors_replace_a_file(nodes: ObjectCluster, folder: Path) -> None:
    objects = folder / "objects"
    (objects / "notes").write_text("first")
    before = nodes.cluster.objects.locate("notes").hash
    with (objects / ".notes.new").open("w") as file:
        file.write("second")
        file.flush()
        # Some editors rename the file before they close it.
        (objects / ".notes.new").replace(objects / "notes")
        file.write(" and more")
    wait_until(lambda: nodes.cluster.get("notes") == b"second and more")
    with (objects / "notes").open("a") as file:
        file.write("!")
    assert nodes.cluster.get("notes") == b"second and more!"
    assert sorted(path.name for path in objects.iterdir()) == ["notes"]
    listed = nodes.cluster.ask(nodes.cluster.coordinator.objects(limit=100)).objects
    assert before not in [one.hash for one in listed], "the replaced object is still stored"
    (objects / "notes").unlink()


def test_temporary_file_never_becomes_an_object(nodes: ObjectCluster, folder: Path) -> None:
    for kind in ("objects", "regions"):
        with tempfile.TemporaryFile(dir=folder / kind) as file:
            file.write(CONTENT)
            file.flush()
            assert os.fstat(file.fileno()).st_size == len(CONTENT)
            file.seek(0)
            assert file.read() == CONTENT
    assert not list(nodes.cluster.names())
    assert not nodes.cluster.regions()


def test_file_can_be_removed_and_written_again(nodes: ObjectCluster, folder: Path) -> None:
    for kind in ("objects", "regions"):
        for content in (b"first", b"second"):
            (folder / kind / "again").write_bytes(content)
            assert (folder / kind / "again").read_bytes() == content
            (folder / kind / "again").unlink()
            assert not (folder / kind / "again").exists()
    for _ in range(10):
        (folder / "objects/touched").touch()
        (folder / "objects/touched").rename(folder / "objects/renamed")
        assert [path.name for path in (folder / "objects").iterdir()] == ["renamed"]
        (folder / "objects/renamed").unlink()
    wait_until(lambda: not list(nodes.cluster.names()))


def test_rename_over_a_file_that_is_open_lasts(nodes: ObjectCluster, folder: Path) -> None:
    objects = folder / "objects"
    (objects / "new").write_text("new")
    with (objects / "log").open("w") as log:
        log.write("old")
        log.flush()
        (objects / "new").rename(objects / "log")
        assert (objects / "log").read_text() == "new"
    assert (objects / "log").read_text() == "new"
    (objects / "log").unlink()
    assert not list(nodes.cluster.names())


@pytest.mark.parametrize("size", [3 * MIB, 17 * MIB])
@pytest.mark.parametrize("how", ["replaced", "removed", "replaced by another machine"])
def test_reader_keeps_the_content_it_opened(
    nodes: ObjectCluster, folder: Path, other: Path, how: str, size: int
) -> None:
    path, before = folder / "objects/data", content_of(size)
    path.write_bytes(before)
    with path.open("rb", buffering=0) as reader:
        if how == "removed":
            path.unlink()
        elif how == "replaced":
            (folder / "objects/new").write_bytes(b"new")
            (folder / "objects/new").rename(path)
        else:
            (other / "data").write_bytes(b"new")
        read = b"".join(iter(lambda: reader.read(MIB), b""))
        assert read == before
        if how != "removed":
            assert path.read_bytes() == b"new"
            path.unlink()
    wait_until(lambda: not list(nodes.cluster.names()))
    wait_until(lambda: not [one for one in nodes.cluster.ask(nodes.cluster.coordinator.objects()).objects if one.size])


def test_content_is_never_cut_at_the_length_of_an_earlier_one(folder: Path, other: Path) -> None:
    for size in (3_000, 20_000, 5_000):
        (folder / "objects/data").exists()  # The kernel now knows the earlier length.
        (other / "data").write_bytes(CONTENT[:size])
        assert (folder / "objects/data").read_bytes() == CONTENT[:size]
    (other / "data").unlink()


def test_reader_sees_lines_that_are_appended(nodes: ObjectCluster, folder: Path) -> None:
    log = folder / "objects/app.log"
    log.write_text("1\n")
    with log.open() as reader:
        assert reader.read() == "1\n"
        for line in ("2\n", "3\n"):
            with log.open("a") as writer:
                writer.write(line)
            assert os.fstat(reader.fileno()).st_ino == log.stat().st_ino
            assert reader.read() == line
    assert nodes.cluster.get("app.log") == b"1\n2\n3\n"
    log.unlink()


def test_appends_of_two_machines_are_all_kept(nodes: ObjectCluster, folder: Path, other: Path) -> None:
    def append(number: int, log: Path) -> None:
        for line in range(10):
            with log.open("a") as writer:
                writer.write(f"{number} {line}\n")

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(append, (0, 1), (folder / "objects/both.log", other / "both.log")))
    expected = [f"{number} {line}" for number in (0, 1) for line in range(10)]
    assert sorted(nodes.cluster.get("both.log").decode().splitlines()) == expected
    (other / "both.log").unlink()


def test_file_that_stays_open_appends_each_line_once(nodes: ObjectCluster, folder: Path, other: Path) -> None:
    with (log := folder / "objects/open.log").open("ab", 0) as here, (other / "open.log").open("ab", 0) as there:
        for number, writer in enumerate([here, there, here, here, there]):
            writer.write(b"%d" % number)
            os.fsync(writer.fileno())
    assert nodes.cluster.get("open.log") == b"01234"
    wait_until(lambda: log.read_bytes() == (other / "open.log").read_bytes() == b"01234")
    log.unlink()


def test_change_in_place_fails_if_another_machine_was_first(nodes: ObjectCluster, folder: Path, other: Path) -> None:
    (other / "edited").write_bytes(b"first")
    edited = (folder / "objects/edited").open("r+b", 0)
    edited.write(b"F")
    (other / "edited").write_bytes(b"second")
    with pytest.raises(OSError, match=os.strerror(errno.ESTALE)):
        edited.close()
    assert nodes.cluster.get("edited") == b"second"
    (other / "edited").unlink()


def test_appended_file_that_is_renamed_while_open_replaces_its_target(nodes: ObjectCluster, folder: Path) -> None:
    (target := folder / "objects/target").write_bytes(b"old")
    with (draft := folder / "objects/draft").open("ab", 0) as writer:
        writer.write(b"new")
        draft.rename(target)
    assert nodes.cluster.get("target") == b"new"
    target.unlink()


def test_times_permissions_and_links_are_kept(folder: Path, other: Path, tmp_path: Path) -> None:
    source = tmp_path / "tree"
    (source / "empty").mkdir(parents=True)
    (source / "run").write_text("#!/bin/sh")
    (source / "run").chmod(0o750)
    (source / "link").symlink_to("run")
    for path in (source / "run", source / "empty"):
        os.utime(path, ns=(1_562_000_000_123_456_789, 1_562_000_000_123_456_789))
    run("cp", "-a", str(source), str(folder / "objects"))
    for there in (folder / "objects/tree", other / "tree"):
        assert (there / "link").readlink() == Path("run")
        assert not list((there / "empty").iterdir())
        for name in ("run", "empty"):
            kept, wanted = (there / name).stat(), (source / name).stat()
            assert (kept.st_mode, kept.st_mtime_ns) == (wanted.st_mode, wanted.st_mtime_ns), there / name
    (other / "tree/run").chmod(0o600)
    with pytest.raises(PermissionError):
        (folder / "objects/hard").hardlink_to(folder / "objects/tree/run")
    shutil.rmtree(other / "tree")


def test_attributes_are_the_same_by_path_and_by_descriptor(folder: Path, tmp_path: Path) -> None:
    (folder / "objects/tree").mkdir()
    (folder / "objects/tree/file").write_text("content")
    # `tar` says "file changed as we read it" if they differ.
    run("tar", "-C", str(folder / "objects"), "-cf", str(tmp_path / "tree.tar"), "tree")
    shutil.rmtree(folder / "objects/tree")


def test_only_an_empty_file_asks_for_large_steps(folder: Path) -> None:
    file = folder / "objects/steps"
    with file.open("wb") as opened:
        assert os.fstat(opened.fileno()).st_blksize == MIB
        opened.write(b"content")
    assert file.stat().st_blksize == file.parent.stat().st_blksize == 4096
    file.unlink()


def test_file_that_is_just_closed_can_be_changed_and_renamed(folder: Path) -> None:
    for _ in range(20):
        (folder / "objects/made").touch()
        (folder / "objects/made").chmod(0o600)
        (folder / "objects/made").rename(folder / "objects/renamed")
        assert (folder / "objects/renamed").stat().st_mode & 0o777 == 0o600
        (folder / "objects/renamed").unlink()


def test_names_like_those_of_weft_are_kept_or_refused(folder: Path) -> None:
    name = "contract.replaced-by-annex.pdf"
    (folder / "objects" / name).write_text("signed")
    assert [path.name for path in (folder / "objects").iterdir()] == [name]
    (folder / "objects" / name).unlink()
    with pytest.raises(PermissionError):
        (folder / "objects/.weft").mkdir()


def test_space_is_that_of_the_disks(folder: Path) -> None:
    space = os.statvfs(folder / "objects")
    disk = os.statvfs(tempfile.gettempdir())
    assert space.f_bavail * space.f_frsize > disk.f_bavail * disk.f_frsize / 10
    memory = os.statvfs(folder / "regions")
    assert memory.f_blocks * memory.f_frsize <= 64 * MIB


def test_tree_is_renamed_and_removed(nodes: ObjectCluster, folder: Path) -> None:
    objects = folder / "objects"
    (objects / "a/b").mkdir(parents=True)
    (objects / "a/b/x").write_text("x")
    (objects / "a/y").write_text("y")
    (objects / "a").rename(objects / "c")
    assert [named.name for named in nodes.cluster.names()] == ["c/b/x", "c/y"]
    assert [path.name for path in objects.iterdir()] == ["c"]
    with pytest.raises(OSError, match="not empty"):
        (objects / "c").rmdir()
    shutil.rmtree(objects / "c")
    assert not list(objects.iterdir())


def test_listing_answers_for_the_names_in_it(nodes: ObjectCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("list/a", "list/b"):
        nodes.cluster.put(name.encode(), name=name)
    shown = ObjectsFolder(nodes.cluster)
    listed = shown.list("list")
    with monkeypatch.context() as patched:
        # The coordinator is not asked again.
        patched.delattr(nodes.cluster.coordinator.__class__, "names")
        assert [(name, shown.entry(f"list/{name}")) for name in ("a", "b")] == listed
    for name in ("list/a", "list/b"):
        nodes.cluster.objects.remove(name)


def test_only_a_part_is_shown(nodes: ObjectCluster, tmp_path: Path) -> None:
    nodes.cluster.put(b"one", name="part/one")
    nodes.cluster.put(b"two", name="other/two")
    child = mount(nodes, tmp_path, "part")
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"one": b"one"}
    child.process.send_signal(signal.SIGINT)
    assert child.wait(DEADLINE_S) == 0, child.lines
    for name in ("part/one", "other/two"):
        nodes.cluster.objects.remove(name)


def test_recipe(nodes: ObjectCluster, tmp_path: Path) -> None:
    (tmp_path / "numbers").write_text("".join(f"{number}\n" for number in range(100_000)))
    assert nodes.cluster.secret is not None
    printed = run_recipe(
        "use-regions-and-objects-as-files.md", tmp_path, nodes.url, nodes.cluster.secret.decode(), last="umount pool"
    )
    assert str(sum("7" in str(number) for number in range(100_000))) in printed.splitlines()
    assert nodes.cluster.get("numbers") == (tmp_path / "numbers").read_bytes()
    nodes.cluster.objects.remove("numbers")
    nodes.cluster.region("numbers").delete()


def test_folder_of_a_killed_process_is_mounted_again(nodes: ObjectCluster, tmp_path: Path) -> None:
    mount(nodes, tmp_path).kill()
    with pytest.raises(OSError, match="not connected"):
        list(tmp_path.iterdir())
    child = mount(nodes, tmp_path)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["objects", "regions"]
    run("umount", str(tmp_path))
    assert child.wait(DEADLINE_S) == 0, child.lines


def test_wrong_folder_is_refused(nodes: ObjectCluster, tmp_path: Path) -> None:
    for arguments, sentence in (
        ((str(tmp_path / "none"),), "is not a folder"),
        (("none", str(tmp_path)), "neither a region 'none' nor an object"),
    ):
        child = nodes.crew.start("mount", "-m", "weft.cli", "mount", "--coordinator", nodes.url, *arguments)
        assert child.wait(DEADLINE_S) == 1
        assert sentence in child.last_line
