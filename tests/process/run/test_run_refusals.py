"""What `weft run` refuses before it sets anything up, and the swap file that it serves, which no test here swaps to."""

import subprocess
from pathlib import Path

import pytest

from tests.process.conftest import DEADLINE_S, Pool
from weft.dataplane import Mount
from weft.jobs.swap.leftovers import FOLDER, alone
from weft.jobs.swap.obstacles import find_swap_obstacle
from weft.jobs.swap.swap_file_server import SwapFolder

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif((obstacle := find_swap_obstacle()) is not None, reason=f"no swapping here: {obstacle}"),
]


def test_wrong_arguments_are_refused_before_anything_is_set_up(pool: Pool) -> None:
    for arguments, sentence in (
        (("--local", "1MiB", "--", "true"), "the minimum is 16.0 MiB"),
        (("--", "no-such-program"), "program 'no-such-program' not found"),
        (("--remote", "many", "--", "true"), "many"),
    ):
        child = pool.run_module("weft.cli", "run", *arguments)
        assert child.wait(DEADLINE_S) != 0
        assert sentence in " ".join(child.lines)


def test_static_program_gets_swap_only_on_request(pool: Pool, tmp_path: Path) -> None:
    compile_ = ["cc", "-static", "-xc", "-", "-o", str(tmp_path / "static")]
    if subprocess.run(compile_, input=b"int main(void) {}", check=False, capture_output=True).returncode != 0:
        pytest.skip("this C compiler links nothing statically")
    child = pool.run_module("weft.cli", "run", "--local", "16MiB", "--remote", "16MiB", "--", str(tmp_path / "static"))
    assert child.wait(DEADLINE_S) != 0
    assert "Use `weft run --swap`" in " ".join(child.lines)


def test_second_program_is_refused_while_one_is_at_work(pool: Pool) -> None:
    with alone() as is_alone:
        assert is_alone
        child = pool.run_module("weft.cli", "run", "--swap", "--local", "16MiB", "--remote", "16MiB", "--", "true")
        assert child.wait(DEADLINE_S) != 0
    assert "another `weft run` is swapping on this machine" in " ".join(child.lines)
    assert not list(FOLDER.glob(f"{child.pid}-*"))


def test_swap_file_keeps_what_is_written_to_it(pool: Pool, tmp_path: Path) -> None:
    region = pool.cluster.region("swap", size="8MiB", temporary=True)
    with region.attach("exclusive", local="8MiB") as memory:
        mounted = Mount(tmp_path, SwapFolder(region.size_bytes, memory.memory.file()))
        try:
            [swap] = tmp_path.iterdir()
            page = bytes(range(256)) * 16
            with swap.open("r+b") as file:
                file.seek(4 << 20)
                file.write(page)
            with swap.open("rb") as file:
                file.seek(4 << 20)
                assert (file.read(4096), swap.stat().st_size) == (page, 8 << 20)
        finally:
            assert mounted.unmount()
