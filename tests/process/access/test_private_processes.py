"""What Weft's processes keep from `ps`, from core dumps and from the shared temporary folder."""

import socket
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from harness.processes import environment, run_module
from tests.process.conftest import DEADLINE_S

pytestmark = pytest.mark.process

PASSWORD = "hunter2"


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
