"""What Weft's processes keep from `ps`, from core dumps and from the shared temporary folder."""

import resource
import socket
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from harness.processes import environment, run_module
from harness.servers import emergency_server
from tests.process.conftest import DEADLINE_S

pytestmark = pytest.mark.process

PASSWORD = "hunter2"
SHOW_DUMPS = "for p in $$ $PPID; do awk '/core file/ {print $5}' /proc/$p/limits; cat /proc/$p/coredump_filter; done"


@pytest.mark.parametrize("command", [("node", "--objects", "none"), ("load", "a.npy")])
def test_password_of_a_url_leaves_the_command_line(tmp_path, command):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(DEADLINE_S)
        url = f"http://ada:{PASSWORD}@127.0.0.1:{silent.getsockname()[1]}"
        np.save(tmp_path / "a.npy", [1])
        env = environment(WEFT_DATA_DIR=str(tmp_path), WEFT_SECRET="5a" * 32)
        arguments = [sys.executable, "-m", "weft.cli", *command, f"--coordinator={url}"]
        with subprocess.Popen(arguments, env=env, cwd=tmp_path) as process:
            try:
                with silent.accept()[0]:
                    shown = Path(f"/proc/{process.pid}/cmdline").read_text()
            finally:
                process.kill()
    assert (PASSWORD in shown, "--coordinator=http://127.0.0.1" in shown) == (False, True)


@pytest.mark.parametrize("invitation", [f"{PASSWORD}@host", f"{PASSWORD}@http://ada:login@host"])
def test_secret_argument_is_masked_whole(invitation):
    program = (
        "import sys; from weft.runtime.command_line import *; mask_credentials(); mask_argument(sys.argv[1]); "
        "print(open('/proc/self/cmdline').read())"
    )
    arguments = [sys.executable, "-c", program, invitation, f"--join={invitation}"]
    shown = subprocess.check_output(arguments, text=True, timeout=DEADLINE_S).split("\0")
    assert shown[3:5] == ["*" * len(invitation), f"--join={'*' * len(invitation)}"]


def run_job(folder, *arguments, **variables):
    """`weft job` on one node. Its srun records its arguments, and runs the lender here."""
    (folder / "srun").write_text(
        f'#!/bin/sh\necho "$@" >{folder}/arguments\nwhile [ "${{1#-}}" != "$1" ]; do shift; done\nexec "$@"\n'
    )
    (folder / "srun").chmod(0o755)
    job = {"SLURM_JOB_ID": "7", "SLURM_JOB_NUM_NODES": "1", "SLURM_JOB_NODELIST": "n", "SLURMD_NODENAME": "n"}
    job |= {"SLURM_MEM_PER_NODE": "256", "PATH": f"{folder}:/usr/bin:/bin", "WEFT_DATA_DIR": str(folder / "data")}
    return run_module("weft.cli", "job", "--interface", "lo", *arguments, **job, **variables)


def test_password_of_a_mount_is_not_an_argument_of_srun(tmp_path):
    ended = run_job(tmp_path, f"--mount=memory://ada:{PASSWORD}@data:{tmp_path}/mounted", "true")
    assert "takes no credentials" in ended.stderr or "--mount does not work here" in ended.stderr
    assert PASSWORD not in (tmp_path / "arguments").read_text()


@pytest.fixture
def dumping():
    """Allows core dumps; yields what a process that inherits that shows."""
    before = resource.getrlimit(resource.RLIMIT_CORE)
    if before[1] == 0:
        pytest.skip("needs a hard limit that allows core dumps")
    dump_filter = Path("/proc/self/coredump_filter")
    filter_before = dump_filter.read_text()
    resource.setrlimit(resource.RLIMIT_CORE, (512, before[1]))
    dump_filter.write_text("0x13")
    yield ["512", "00000013"]
    dump_filter.write_text(f"0x{filter_before}")
    resource.setrlimit(resource.RLIMIT_CORE, before)


def test_weft_job_dumps_no_core_but_its_program_does(tmp_path, dumping):
    assert run_job(tmp_path, "sh", "-c", SHOW_DUMPS).stdout.split() == [*dumping, "0", "00000000"]


def test_weft_run_dumps_no_core_but_its_program_does(pool, dumping):
    env = {"WEFT_COORDINATOR": pool.url, "WEFT_SECRET": pool.secret}
    ended = run_module("weft.cli", "run", "--local", "64MiB", "--remote", "16MiB", "sh", "-c", SHOW_DUMPS, **env)
    assert ended.stdout.split() == [*dumping, "0", "00000000"], ended.stderr


@pytest.mark.usefixtures("dumping")
def test_witness_dumps_no_core(tmp_path):
    with emergency_server(tmp_path) as witness:
        assert Path(f"/proc/{witness.child.pid}/coredump_filter").read_text() == "00000000\n"


def test_job_reads_nothing_from_the_temporary_folder(tmp_path):
    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o1777)
    planted = {"chain.json", "machine.json", "machine.key", "encryption", "journal.sqlite"}
    for name in planted:
        (shared / name).write_text("x")
    store = "import weft; print(weft.connect().array('a', data=[1, 2])[:].sum())"
    ended = run_job(tmp_path, sys.executable, "-c", store, TMPDIR=str(shared))
    assert (ended.returncode, ended.stdout) == (0, "3\n"), ended.stderr
    assert {path.name for path in shared.iterdir() if path.is_file()} == planted
