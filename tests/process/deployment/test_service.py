"""The systemd unit: systemd accepts it, and its command reports its state as systemd expects."""

import json
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.process.object_cluster import DEADLINE_S
from weft.config.cluster_variables import OWN_SETTINGS
from weft.machine.service import unit

pytestmark = pytest.mark.process


@pytest.mark.parametrize(("user", "scope"), [(0, "--system"), (1000, "--user")])
def test_systemd_accepts_unit(tmp_path: Path, user: int, scope: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if not shutil.which("systemd-analyze"):
        pytest.skip("no systemd-analyze here to check the unit with")
    monkeypatch.setattr("weft.machine.service.os.geteuid", lambda: user)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    path = tmp_path / "weft.service"
    path.write_text(unit(tmp_path / "100% data"))
    output = subprocess.run(
        ["systemd-analyze", scope, "verify", path], capture_output=True, text=True, timeout=DEADLINE_S
    )
    assert (output.returncode, output.stderr) == (0, "")


def line_with(process: "subprocess.Popen[str]", part: str) -> str:
    """Return the next line of a process's output that contains a text."""
    assert process.stdout is not None
    return next(line for line in process.stdout if part in line)


def oom_scores(pid: int) -> list[int]:
    """Return what a process and its children add to their score when the kernel must kill one."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [int(Path(f"/proc/{one}/oom_score_adj").read_text()) for one in (pid, *children)]


def test_service_reports_ready_and_restarts_coordinator(tmp_path: Path) -> None:
    [command] = [line for line in unit(tmp_path).splitlines() if line.startswith("ExecStart=")]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, socket.socket() as free:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(DEADLINE_S)
        free.bind(("127.0.0.1", 0))
        inherited = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
        port = free.getsockname()[1]
        free.close()
        process = subprocess.Popen(
            [*command.removeprefix("ExecStart=").split(), "--port", str(port), "--host", "127.0.0.1", "--lend", "8MiB"],
            env={**inherited, "WEFT_DATA_DIR": str(tmp_path), "NOTIFY_SOCKET": str(tmp_path / "notify")},
            stdout=subprocess.PIPE,
            text=True,
        )
        try:
            assert manager.recv(100) == b"READY=1"
            assert oom_scores(process.pid) == [999, 999, 1000], "the node is not the first to be killed"
            # A killed coordinator is restarted, and the node goes on with it.
            first = json.loads(line_with(process, '"log followed"'))
            os.kill(first["pid"], signal.SIGKILL)
            line_with(process, "weft up: coordinator exited with status -9; restarting in 1 s")
            assert json.loads(line_with(process, '"log followed"'))["pid"] != first["pid"]
            line_with(process, "listening on")
            process.send_signal(signal.SIGTERM)
            output, _ = process.communicate(timeout=DEADLINE_S)
        finally:
            process.kill()
            process.wait()
    assert process.returncode == 0
    assert output.index('"node gone"') < output.index('"event": "stopped"'), (
        "the coordinator ended before the node left"
    )
