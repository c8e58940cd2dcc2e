"""What Weft's processes keep from `ps`, from core dumps and from the shared temporary folder."""

import socket
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from harness.processes import environment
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
