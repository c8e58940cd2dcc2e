"""`weft mount --source`: a cached folder for any program."""

import itertools
import mmap
import os
import random
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import numpy as np
import pytest

from harness.waiting import wait_until
from tests.process.conftest import MIB, Pool, content_of
from tests.process.datasets.test_dataset_cache import cached
from weft.frontends.mount.obstacles import find_mount_obstacle

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_mount_obstacle()) is not None, reason=f"no mounting here: {obstacle}"),
]

CONTENT = content_of(5 * MIB + 77)


@pytest.fixture
def source(tmp_path: Path) -> Path:
    (folder := tmp_path / "source").mkdir()
    return folder


@contextmanager
def mounted(pool: Pool, source: Path, *options: str, name: str = "data") -> Iterator[Path]:
    (folder := source.with_name(name)).mkdir()
    child = pool.run_module("weft.cli", "mount", "--source", str(source), *options, str(folder))
    child.line_with("shows", 60)
    try:
        yield folder
    finally:
        child.process.terminate()
    assert child.wait(60) == 0, child.lines


def test_mount_shows_every_kind_of_file_and_refuses_writes(pool: Pool, source: Path) -> None:
    (source / "größe").mkdir()
    for name, content in {"größe/large": CONTENT, "empty": b"", os.fsdecode(b"\xff\xfe"): b"latin"}.items():
        (source / name).write_bytes(content)
    (source / "link").symlink_to(os.fsdecode(b"\xff\xfe"))
    (source / "broken").symlink_to("none")
    with mounted(pool, source, "--immutable") as data:
        assert subprocess.run(["diff", "--recursive", "--no-dereference", source, data], check=False).returncode == 0
        assert ((data / "link").read_bytes(), (data / "empty").stat().st_mtime_ns) == (
            b"latin",
            (source / "empty").stat().st_mtime_ns,
        )
        with (data / "größe/large").open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
            assert mapped[:] == CONTENT
        for change in ((data / "new").touch, (data / "empty").unlink):
            with pytest.raises(OSError, match="Read-only"):
                change()
        source.rename(gone := source.with_name("gone"))
        assert subprocess.run(["diff", "--recursive", "--no-dereference", gone, data], check=False).returncode == 0


def test_bad_arguments_are_named(pool: Pool, source: Path) -> None:
    (source / "file").touch()
    for arguments, cause in (
        (("--source", f"{source}/none", str(source.parent)), "No such file"),
        (("--source", f"{source}/file", str(source.parent)), "is not a folder"),
        (("--source", str(source), str(source.parent)), "contain each other"),
        (("--source", "nothing://bucket", str(source)), "Protocol not known"),
        (("--immutable", str(source)), "need --source"),
    ):
        child = pool.run_module("weft.cli", "mount", *arguments)
        assert (child.wait(60) != 0, cause in child.last_line) == (True, True), child.lines


def test_open_file_keeps_its_version_and_a_new_reader_gets_the_new_one(pool: Pool, source: Path) -> None:
    (source / "file").write_bytes(CONTENT)
    with mounted(pool, source, "--ttl", "1") as data, (data / "file").open("rb", 0) as old:
        first = old.read(10)
        (source / "new").write_bytes(b"short")
        (source / "new").replace(source / "file")
        wait_until(lambda: (data / "file").read_bytes() == b"short")
        assert first + old.read() == CONTENT
        (source / "file").unlink()
        wait_until(lambda: not (data / "file").exists() and not list(data.iterdir()))


def read_without_stat(descriptor: int) -> bytes:
    """Python's own files call `fstat` first, which would refresh the kernel's size."""
    try:
        return b"".join(iter(lambda: os.read(descriptor, 65536), b""))
    finally:
        os.close(descriptor)


def send_without_stat(descriptor: int) -> bytes:
    """As BusyBox's `cat` does. Unlike `read`, `sendfile` never refreshes the kernel's size."""
    with tempfile.TemporaryFile() as sent:
        try:
            while os.sendfile(sent.fileno(), descriptor, None, MIB):
                pass
        finally:
            os.close(descriptor)
        sent.seek(0)
        return sent.read()


@pytest.mark.parametrize("read", [read_without_stat, send_without_stat])
def test_replaced_file_is_neither_padded_nor_cut_to_its_cached_size(
    pool: Pool, source: Path, read: Callable[[int], bytes]
) -> None:
    with mounted(pool, source, "--ttl", "600") as data, ThreadPoolExecutor(4) as threads:
        for number, (old, new) in enumerate(itertools.permutations([0, 77, 4097, 70_001, 398_512, MIB], 2)):
            (source / str(number)).write_bytes(b"x" * old)
            path = data / str(number)
            assert path.stat().st_size == old
            (source / "new").write_bytes(CONTENT[:new])
            (source / "new").replace(source / str(number))
            for content in threads.map(lambda path: read(os.open(path, os.O_RDONLY)), [path] * 4):
                assert (len(content), content) == (new, CONTENT[:new])


def test_sendfile_does_not_pad_a_file_that_shrank_and_then_grew_while_open(pool: Pool, source: Path) -> None:
    (source / "file").write_bytes(b"x" * MIB)
    with mounted(pool, source, "--ttl", "600") as data:
        assert (data / "file").stat().st_size == MIB
        (source / "file").write_bytes(CONTENT[:77])
        descriptor = os.open(data / "file", os.O_RDONLY)
        with (source / "file").open("ab") as file:
            file.write(CONTENT[77:99])
        assert send_without_stat(descriptor) in (CONTENT[:77], CONTENT[:99])


def test_opening_a_file_does_not_change_its_pages_in_a_pipe(pool: Pool, source: Path) -> None:
    (source / "file").write_bytes(b"content")
    output, into = os.pipe()
    with mounted(pool, source) as data:
        for _ in range(8):
            with (data / "file").open("rb") as file:
                os.splice(file.fileno(), into, 100)
        os.close(into)
        assert read_without_stat(output) == b"content" * 8


def test_direct_read_beyond_the_end_returns_nothing(pool: Pool, source: Path) -> None:
    (source / "file").write_bytes(CONTENT[:77])
    with mounted(pool, source) as data, mmap.mmap(-1, 4 * MIB) as buffer:
        descriptor = os.open(data / "file", os.O_RDONLY | os.O_DIRECT)
        sizes = [os.preadv(descriptor, [buffer], offset) for offset in (0, MIB)]
        os.close(descriptor)
        assert sizes == [77, 0]


def test_file_overwritten_before_its_first_read_is_read_whole_or_is_stale(pool: Pool, source: Path) -> None:
    def overwritten(size: int) -> int:
        (source / str(size)).write_bytes(b"x" * 200_001)
        descriptor = os.open(data / str(size), os.O_RDONLY)
        (source / str(size)).write_bytes(CONTENT[:size])
        return descriptor

    with mounted(pool, source, "--ttl", "600") as data:
        assert read_without_stat(overwritten(MIB)) == CONTENT[:MIB]
        with pytest.raises(OSError, match="Stale"):
            read_without_stat(overwritten(77))


def test_size_is_final_once_the_kernel_has_the_last_page(pool: Pool, source: Path) -> None:
    """That page is padded with zeros, which a larger size would expose to concurrent readers."""
    (source / "file").write_bytes(CONTENT)
    with mounted(pool, source, "--ttl", "600") as data, (data / "file").open("rb", 0) as old:
        assert os.pread(old.fileno(), 100, len(CONTENT) - 7) == CONTENT[-7:]
        with (source / "file").open("ab") as file:
            file.write(b"more")
        assert old.read() == CONTENT
        wait_until(lambda: (data / "file").read_bytes() == CONTENT + b"more")


def version_of(number: int, size: int) -> bytes:
    """Every 8 bytes name their version and their position."""
    return (np.arange(size // 8, dtype="u8") + (number << 32)).tobytes()


@pytest.mark.parametrize("seconds", [4, pytest.param(60, marks=pytest.mark.long)])
def test_no_read_is_wrong_or_fails_while_files_change_and_the_cluster_dies(
    pool: Pool, source: Path, seconds: int
) -> None:
    """A version begins with a size that its number gives, and grows by whole MiB."""
    names = [str(number) for number in range(6)]

    def first_size(number: int) -> int:
        return 8 * random.Random(number).randrange(1, 300_000)

    def change() -> None:
        rng = random.Random(0)
        for number in range(1, 1 << 30):
            # The later files change seldom, so that they are cached.
            path, kind = (
                source / names[number - 1 if number <= 6 else min(rng.choices(range(6), k=3))],
                rng.random(),
            )
            if kind < 0.5 or not path.exists():
                (source / "new").write_bytes(version_of(number, first_size(number)))
                (source / "new").replace(path)
            elif kind < 0.9 and (size := path.stat().st_size) < 5 * MIB:
                with path.open("r+b") as file:
                    whole = version_of(int.from_bytes(file.read(8), "little") >> 32, size + MIB)
                    os.pwrite(file.fileno(), whole[size:], size)
            else:
                path.unlink()
            time.sleep(0.1)
            if time.monotonic() > ends_s:
                return

    def read(folder: Path, seed: int) -> int:
        rng, count = random.Random(seed), 0
        while time.monotonic() < ends_s:
            with suppress(FileNotFoundError), (folder / rng.choice(names)).open("rb") as file:
                content = file.read(rng.choice([8, MIB])) + file.read()
                number = int.from_bytes(content[:8], "little") >> 32
                assert len(content) >= first_size(number)
                assert content == version_of(number, len(content))
                count += 1
        return count

    with (
        mounted(pool, source, "--ttl", "1") as one,
        mounted(pool, source, "--ttl", "1", name="other") as other,
        ThreadPoolExecutor(5) as threads,
    ):
        ends_s = time.monotonic() + seconds
        changes, reads = (
            threads.submit(change),
            [threads.submit(read, (one, other)[seed % 2], seed) for seed in range(4)],
        )
        for victim in (pool.nodes["a"].child, pool.crew._children[0], pool.nodes["b"].child):
            time.sleep(seconds / 4)
            victim.kill()
        changes.result()
        print(counts := [one.result() for one in reads], "reads")
        assert min(counts) > 0
        wait_until(lambda: subprocess.run(["diff", "--recursive", "--brief", source, one], check=False).returncode == 0)


def test_file_opened_right_after_its_replacement_is_new(pool: Pool, source: Path) -> None:
    with mounted(pool, source) as data, ExitStack() as held:
        for number in range(100):
            (source / "new").write_text(f"{number:03}")
            (source / "new").replace(source / "file")
            assert (data / "file").read_text() == f"{number:03}"
            if number < 3:
                held.enter_context((data / "file").open("rb")).read()


def test_links_that_leave_the_source_are_read_through_the_mount(pool: Pool, source: Path) -> None:
    (snapshot := source / "snapshot").mkdir()
    (blobs := source / "blobs").mkdir()
    (blobs / "abc").write_text("weights")
    for name, target in {"model": "../blobs/abc", "near": "../blobs", "far": blobs, "cycle": ".."}.items():
        (snapshot / name).symlink_to(target)
    with mounted(pool, snapshot) as data:
        files = {Path(folder, name) for folder, _, names in os.walk(data) for name in names}
        assert files == {data / "model", data / "near/abc", data / "far/abc"}
        assert {(one.read_text(), one.stat().st_dev) for one in files} == {("weights", data.stat().st_dev)}


@pytest.mark.skipif(os.geteuid() != 0, reason="--allow-other needs root or user_allow_other")
def test_other_users_follow_a_link_out_of_the_source_themselves(pool: Pool, source: Path, tmp_path: Path) -> None:
    (tmp_path / "private").write_text("outside")
    (source / "link").symlink_to("../private")
    with mounted(pool, source, "--allow-other") as data:
        assert (data / "link").readlink() == source / "../private"


@pytest.mark.skipif(not all(map(shutil.which, ("squashfuse", "mksquashfs"))), reason="needs squashfuse and mksquashfs")
def test_images_with_one_device_number_share_nothing(pool: Pool, source: Path, tmp_path: Path) -> None:
    (point := tmp_path / "point").mkdir()
    for name in ("train", "valid"):
        (source / "labels").write_text(name)
        subprocess.run(["mksquashfs", source, tmp_path / name, "-quiet", "-all-time", "1"], check=True, timeout=60)
        subprocess.run(["squashfuse", tmp_path / name, point], check=True, timeout=60)
        try:
            assert {cached(pool, immutable=one).read_text(point / "labels") for one in (False, True)} == {name}
        finally:
            subprocess.run(["umount", point], check=True, timeout=60)
