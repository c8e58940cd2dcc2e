"""Lenders on other kernels, and on disks that are full, fail, or are memory."""

import ctypes
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from harness.processes import open_process
from harness.waiting import wait_until
from tests.process.caches.test_caches import PATIENT_S
from tests.process.conftest import MIB, PROGRAMS, Pool, content_of
from tests.process.lenders.test_owner_first import holders
from weft.client.regions.region import Mode
from weft.errors import WeftError

pytestmark = pytest.mark.process

Mount = Callable[..., Path]
PROCESS_MADVISE, PAGEOUT = 440, 21


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Mount]:
    """Mounts a file system on a new folder until the test ends."""
    mounted: list[Path] = []

    def at(name: str, *arguments: object) -> Path:
        (folder := tmp_path / name).mkdir()
        done = subprocess.run(["mount", *map(str, arguments), folder], check=False, capture_output=True, text=True)
        if done.returncode != 0:
            pytest.skip(f"needs the privilege to mount: {done.stderr}")
        mounted.append(folder)
        return folder

    yield at
    for folder in reversed(mounted):
        subprocess.run(["umount", "--lazy", folder], check=True)


def disk_on_small_host(mount: Mount, size_bytes: int) -> Path:
    """A file system of this size on a sparse image, of which only 12 MiB can be written."""
    image = mount("host", "-t", "tmpfs", "-o", "size=12M", "none") / "image"
    with image.open("wb") as file:
        file.truncate(size_bytes)
    if shutil.which("mkfs.ext4") is None:
        pytest.skip("needs mkfs.ext4")
    subprocess.run(["mkfs.ext4", "-q", "-N", "512", "-O", "^has_journal", image], check=True)
    return mount("disk", "-o", "loop", image)


def reclaim_file_pages(pid: int) -> None:
    """Do to a process's mappings of unnamed files what memory pressure would."""
    process = open_process(pid)
    for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
        if line.endswith("(deleted)") and "/#" in line:
            start, end = (int(address, 16) for address in line.split()[0].split("-"))
            ctypes.CDLL(None).syscall(
                PROCESS_MADVISE, process, (ctypes.c_size_t * 2)(start, end - start), 1, PAGEOUT, 0
            )
    os.close(process)


def spill_trouble(pool: Pool, node_id: str) -> str:
    return next(one.spill_trouble for one in pool.cluster.describe().members if one.node_id == node_id)


def test_lender_with_large_pages_and_an_old_kernel(pool: Pool, tmp_path: Path) -> None:
    subprocess.run(["cc", "-shared", "-fPIC", PROGRAMS / "other_madvise.c", "-o", tmp_path / "other.so"], check=True)
    status = Path(f"/proc/{pool.lend('other', 256, LD_PRELOAD=str(tmp_path / 'other.so')).child.pid}/status")
    one, kept = (pool.cluster.cache(name, timeout=PATIENT_S) for name in ("one", "kept"))
    blocks = {str(number): content_of(20_000, str(number)) for number in range(100)}
    for key, block in blocks.items():
        assert one.write(key, block)
        assert kept.write(key, block)
    one.delete()
    # A region makes the lender fit its caches, and return their free pages.
    pool.cluster.region("large", size=192 * MIB, lenders=1).wait_ready()
    wait_until(lambda: int(status.read_text().partition("RssShmem:")[2].split()[0]) << 10 >= 192 * MIB)
    pool.cluster.cache("kept", size="1MiB").close()
    wait_until(lambda: kept.stats().total.evictions > 0)
    found = {key: block for key in blocks if (block := kept.read(key)) is not None}
    assert (len(found) > 10, [key for key, block in found.items() if block != blocks[key]]) == (True, [])


def test_replica_on_a_disk_that_fails_to_write_is_repaired(pool: Pool, mount: Mount) -> None:
    disk, content = disk_on_small_host(mount, 2 << 30), content_of(40 * MIB)
    pool.lend("thin", 256, WEFT_DATA_DIR=str(disk / "data"), WEFT_LEND_TO_DISK="on")
    region = pool.cluster.region("kept", size=len(content), replicas=2)
    assert "thin" in holders(region.wait_ready())
    with region.attach("exclusive") as memory:
        memory.write(0, content)
    subprocess.run(["sync", "--file-system", disk], check=False, capture_output=True)
    wait_until(lambda: holders(region) == {"a", "b"})
    with region.attach("exclusive") as memory:
        assert memory.read(0, len(content)) == content
    wait_until(lambda: "has write errors" in spill_trouble(pool, "thin"))


def test_status_and_doctor_say_that_a_disk_is_full(pool: Pool, mount: Mount) -> None:
    disk = disk_on_small_host(mount, 2 << 30)
    pool.lend("full", WEFT_DATA_DIR=str(disk / "data"))
    with (disk / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, 1 << 30)
    wait_until(lambda: "less than 1 GiB" in spill_trouble(pool, "full"))
    for command in ("status", "doctor"):
        assert "cannot spill to disk" in pool.command(command).output
    (disk / "filler").unlink()
    wait_until(lambda: not spill_trouble(pool, "full"))


def test_overlay_on_memory_is_not_a_disk(pool: Pool, mount: Mount) -> None:
    memory = mount("memory", "-t", "tmpfs", "-o", "size=4G", "none")
    for name in ("lower", "upper", "work"):
        (memory / name).mkdir()
    layers = ",".join(f"{name}dir={memory / name}" for name in ("lower", "upper", "work"))
    pool.lend("live", WEFT_DATA_DIR=str(mount("root", "-t", "overlay", "-o", layers, "none") / "data"))
    wait_until(lambda: "in memory" in spill_trouble(pool, "live"))


def test_only_replica_on_a_disk_that_fails_is_an_error_and_not_zeros(pool: Pool, mount: Mount) -> None:
    disk = disk_on_small_host(mount, 2 << 30)
    pool.lend("thin", 256, WEFT_DATA_DIR=str(disk / "data"), WEFT_LEND_TO_DISK="on", WEFT_TRANSPORT="tcp")
    region = pool.cluster.region("alone", size=80 * MIB, lenders=1).wait_ready()
    with suppress(WeftError), region.attach("exclusive") as memory:
        memory.write(0, content_of(20 * MIB))
    subprocess.run(["sync", "--file-system", disk], check=False, capture_output=True)
    wait_until(lambda: "has write errors" in spill_trouble(pool, "thin"))
    with pytest.raises(WeftError), region.attach("exclusive") as memory:
        memory.read(19 * MIB, 4_096, timeout=0.5)
    wait_until(lambda: region.refresh().info.state != "ready")


@pytest.mark.parametrize("mode", ["read", "private"])
def test_pages_that_a_disk_under_overlayfs_has_lost_are_an_error(pool: Pool, mount: Mount, mode: Mode) -> None:
    disk, content = disk_on_small_host(mount, 2 << 30), content_of(20 * MIB)
    for name in ("lower", "upper", "work"):
        (disk / name).mkdir()
    layers = ",".join(f"{name}dir={disk / name}" for name in ("lower", "upper", "work"))
    root = mount("root", "-t", "overlay", "-o", layers, "none")
    node = pool.lend("thin", 256, WEFT_DATA_DIR=str(root / "data"), WEFT_LEND_TO_DISK="on")
    region = pool.cluster.region("alone", size=80 * MIB, lenders=1).wait_ready()
    assert holders(region) == {"thin"}
    # The kernel may write the pages, and the lender notice the failure, at any time.
    with suppress(WeftError):
        with region.attach("exclusive") as memory:
            memory.write(0, content)
        region.seal()
        with region.attach(mode) as memory:
            subprocess.run(["sync", "--file-system", disk], check=False, capture_output=True)
            reclaim_file_pages(node.child.pid)
            assert memory.read(0, len(content), timeout=0.5) == content
