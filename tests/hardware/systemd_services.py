"""Runs the commands and the unit of `docs/recipes/systemd.md` under a real systemd, in a guest (`make test-systemd`).

It replaces /etc and starts a second init system, so it is not meant for a real machine.
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.waiting import wait_until
from tests.process.deployment.test_environment_pages import block

DEADLINE_S = 600
PROGRAMS = Path(sys.executable).parent
ETC = ("passwd", "group", "nsswitch.conf", "hosts", "ld.so.cache", "os-release")
BOOT = """
mount -t tmpfs -o mode=755 run /run
mount --make-rshared /  # As on a host. Services get their credentials by mount propagation.
exec /lib/systemd/systemd --show-status=no --log-level=err
"""
INIT = ("unshare", "--pid", "--fork", "--mount-proc", "sh", "-ec", BOOT)
INSTALL, JOIN = (
    line.partition("#")[0] for line in block("recipes/systemd.md", "sh", "weft service install").splitlines()
)


class System:
    """A running systemd, and a root shell beside it."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def try_run(self, script: str) -> "subprocess.CompletedProcess[str]":
        command = ["nsenter", "--target", str(self.pid), "--mount", "--pid", "sh", "-ec", script]
        environment = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "HOME": "/root"}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

    def run(self, script: str) -> str:
        done = self.try_run(script)
        print(f"$ {script.strip()}\n{done.stdout}{done.stderr}", flush=True)
        assert done.returncode == 0, self.journal()
        return done.stdout

    def wait_for(self, script: str) -> None:
        ends_s = time.monotonic() + DEADLINE_S
        while self.try_run(script).returncode:
            assert time.monotonic() < ends_s, f"{script}\n{self.journal()}"
            time.sleep(1)

    def journal(self) -> str:
        return self.try_run("journalctl --no-pager --lines 40").stdout


def prepare_root() -> None:
    """Give the guest a writable /etc without the host's services, and install Weft where the unit expects it."""
    for folder in ("/new-etc/systemd/system", "/run", "/var/lib", "/var/log", "/var/tmp", "/root", "/opt/weft"):
        Path(folder).mkdir(parents=True, exist_ok=True)
    for name in ETC:
        shutil.copy(Path("/etc", name), "/new-etc")
    Path("/new-etc/machine-id").write_text("5" * 32 + "\n")
    subprocess.run(["mount", "--bind", "/new-etc", "/etc"], check=True)
    Path("/opt/weft/bin").symlink_to(PROGRAMS)


@contextmanager
def booted() -> Iterator[System]:
    """Boot systemd in a PID namespace, and shut it down afterwards. Files outside /run survive."""
    with subprocess.Popen(INIT, env={"container": "weft", "PATH": os.environ["PATH"]}) as unshare:
        children = Path(f"/proc/{unshare.pid}/task/{unshare.pid}/children")
        system = System(int(wait_until(children.read_text, deadline_s=DEADLINE_S)))
        system.wait_for("systemctl is-active multi-user.target")
        yield system
        os.kill(system.pid, signal.SIGRTMIN + 4)  # Power off; see systemd(1).
        unshare.wait(DEADLINE_S)


def service_survives_a_reboot() -> None:
    with booted() as system:
        system.run(INSTALL)
        system.run("echo kept >/root/file; weft put /root/file --name file")
        system.run("""python -c 'import weft; weft.connect(timeout=300).array("x", data=[7])'""")
        system.run("systemctl reload weft")
        assert system.run("""python -c 'import weft; print(weft.connect(timeout=300).array("x")[0])'""") == "7\n"
    with booted() as system:
        system.wait_for("systemctl is-active weft")
        assert system.run("weft get file -o /root/copy >&2; cat /root/copy") == "kept\n"
        system.run("weft service remove; weft down --forget")
        assert system.try_run("systemctl is-active weft").stdout == "inactive\n"


def service_joins_a_standalone_coordinator() -> None:
    Path("/etc/systemd/system/weft-coordinator.service").write_text(block("recipes/systemd.md", "ini", "[Unit]"))
    with booted() as system:
        system.run("chmod 755 /root")  # The service's user must reach Python, which may be installed there.
        system.run(block("recipes/systemd.md", "sh", "openssl rand"))
        system.wait_for("/busybox wget -q -O - http://127.0.0.1:8080/health")
        system.run(JOIN.replace("SECRET@HOST", '"$(cat /etc/weft/secret)@127.0.0.1"'))
        assert "encryption: on" in system.run("weft encryption")


if __name__ == "__main__":
    assert Path("/busybox").exists(), "run this with `make test-systemd`"
    prepare_root()
    service_survives_a_reboot()
    service_joins_a_standalone_coordinator()
