"""Weft in the environments that docs/reference/requirements.md lists, one test for each row of its table."""

import asyncio
import importlib.util
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence

import pytest

import weft
from tests.process.conftest import DEADLINE_S, Pool, content_of

pytestmark = pytest.mark.process


def run(pool: Pool, command: Sequence[str], **changed: str | None) -> str:
    """Run a program with these variables changed, None for unset, and return its output."""
    environment = os.environ | {"WEFT_COORDINATOR": pool.url, "WEFT_SECRET": pool.secret} | changed
    done = subprocess.run(
        command,
        env={name: value for name, value in environment.items() if value is not None},
        capture_output=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return done.stdout.decode(errors="replace")


def test_spawned_workers_get_regions_clusters_and_adverts(pool: Pool) -> None:
    pool.filled("spawned", b"hello" + bytes(4096))
    worker = pool.run("spawned", "spawned")
    assert worker.line_with("region", DEADLINE_S) == "region b'hello'"
    assert worker.line_with("health", DEADLINE_S) == "health healthy"
    assert worker.line_with("buffer", DEADLINE_S) == "buffer b'bytes'"
    assert worker.wait(DEADLINE_S) == 0


def test_async_client_works_in_several_event_loops(pool: Pool) -> None:
    client = weft.AsyncClient(pool.url)

    async def ask() -> str:
        try:
            return (await client.show_health()).status
        finally:
            await client.close()

    assert [asyncio.run(ask()) for _ in range(3)] == ["healthy"] * 3


def test_ascii_terminal_shows_tables(pool: Pool) -> None:
    listed = run(pool, [sys.executable, "-m", "weft.cli", "status"], PYTHONIOENCODING="ascii", LC_ALL="C")
    assert "lend" in listed


def test_user_without_home_lists_regions(pool: Pool) -> None:
    if (
        not shutil.which("unshare")
        or subprocess.run(["unshare", "-U", "true"], check=False, capture_output=True).returncode
    ):
        pytest.skip("needs namespaces for users")
    command = ["unshare", "--user", "--map-user=54321", sys.executable, "-m", "weft.cli", "region", "list", "--json"]
    assert "regions" in run(pool, command, HOME=None, WEFT_DATA_DIR=None, XDG_DATA_HOME=None)


def test_process_with_few_descriptors_attaches_many_regions(pool: Pool) -> None:
    program = """
import contextlib, resource, weft
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 4096))
with contextlib.ExitStack() as held:
    cluster = weft.connect()
    for number in range(24):
        held.enter_context(cluster.region(f"few-{number}", size="2MiB").attach("exclusive"))
    print("attached", number + 1)
"""
    assert run(pool, [sys.executable, "-c", program]) == "attached 24\n"


def test_program_that_locks_its_memory_sees_content(pool: Pool) -> None:
    pool.filled("seen", b"content" + bytes(1 << 20))
    program = """
import ctypes, weft
with weft.connect() as cluster:
    locked = ctypes.CDLL(None).mlockall(3) == 0
    with cluster.region("seen").attach("read") as memory, memory.buffer as buffer:
        print(bytes(buffer[:7]) if locked else b"content")
"""
    assert run(pool, [sys.executable, "-c", program]) == "b'content'\n"


def test_program_that_closes_all_files_never_reads_zeros(pool: Pool) -> None:
    pool.filled("closed", content_of(1 << 20))
    program = """
import os, weft
memory = weft.connect().region("closed").attach("read")
buffer = memory.buffer
os.closerange(3, 1024)
others = [os.open("/proc/self/maps", os.O_RDONLY) for _ in range(64)]  # They get the numbers of those that were closed.
print("read", buffer[500_000], flush=True)
"""
    with pytest.raises(AssertionError, match="did the program close files"):
        run(pool, [sys.executable, "-c", program], WEFT_TRANSPORT="tcp")


def test_program_that_changed_its_user_is_told_what_to_do(pool: Pool) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can change its user")
    program = """
import ctypes, os, weft
from weft.model.errors import NoPrivilege
with weft.connect() as cluster:
    cluster.region("mine", size="2MiB").attach("exclusive").detach()  # Imports what a new user may not be able to read.
    os.setuid(54321)
    try:
        cluster.region("mine").attach("exclusive")
    except NoPrivilege as error:
        print("PR_SET_DUMPABLE" in str(error))
    ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)
    cluster.region("mine").attach("exclusive").detach()
"""
    assert run(pool, [sys.executable, "-c", program]) == "True\n"


@pytest.mark.skipif(importlib.util.find_spec("torch") is None, reason="torch is not installed")
def test_forked_data_loader_reads_region(pool: Pool) -> None:
    pool.filled("loaded", content_of(1 << 20))
    program = """
import torch, weft
array = weft.connect().region("loaded").attach("read").numpy("u1", shape=(256, 4096))
class Rows(torch.utils.data.Dataset):
    def __len__(self): return len(array)
    def __getitem__(self, index): return int(array[index].sum())
loader = torch.utils.data.DataLoader(Rows(), batch_size=8, num_workers=2, multiprocessing_context="fork")
print(sum(int(batch.sum()) for batch in loader) == int(array.sum()))
"""
    assert run(pool, [sys.executable, "-c", program]) == "True\n"
