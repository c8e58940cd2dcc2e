"""Files far larger than the memory that loading and saving may use, for a user without privileges on a second host."""

import json
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import weft
from harness.machines import Machine
from harness.network import machines
from tests.process.conftest import PROGRAMS
from tests.process.ordinary_user import USER, reveal

pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(900)]

FILE_MIB, EXTRA_MIB_MAX = 4096, 512
SECRET = "s" * 40


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Machine, list[str]]]:
    """A host that lends nothing, and the words before an unprivileged Python there."""
    with machines(tmp_path_factory.mktemp("machines"), "ada", "bob") as (ada, bob):
        ada.run("env", f"WEFT_SECRET={SECRET}", "weft", "up", "--lend", f"{FILE_MIB * 3 // 2}MiB")
        settings = f"WEFT_SECRET={SECRET} WEFT_COORDINATOR=http://{ada.address}:8080 HOME=/nonexistent"
        steps = [
            "mount -t tmpfs scratch /mnt",
            *reveal([Path(sys.base_prefix), Path(sys.prefix), Path(weft.__file__).parents[2]]),
            f'cd / && exec setpriv --reuid {USER} --regid {USER} --clear-groups env {settings} "$@"',
        ]
        yield bob, ["unshare", "--mount", "sh", "-ec", "\n".join(steps), "sh", sys.executable]


@pytest.mark.parametrize("kind", ["npy", "safetensors", "parquet"])
def test_file_is_loaded_reduced_and_saved_in_bounded_memory(client: tuple[Machine, list[str]], kind: str) -> None:
    host, python = client
    with tempfile.TemporaryDirectory() as folder:
        shutil.chown(folder, USER)
        for step in ("make", "use", "compare"):
            with host.start(*python, str(PROGRAMS / "large_files.py"), step, kind, folder, str(FILE_MIB)) as process:
                output, _ = process.communicate()
            assert process.returncode == 0, step
            if step == "use":
                print(kind, output)
                assert json.loads(output)["extra_mib"] <= EXTRA_MIB_MAX
