"""A simulated machine: a network namespace with one device, `eth0`. `network.py` creates and connects them."""

import ctypes
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.processes import DEADLINE_S as DEADLINE_S
from harness.processes import Service
from harness.unavailable import Unavailable
from weft.config.cluster_variables import OWN_SETTINGS

_WITH_HOSTNAME = 'hostname "$1" && shift && exec "$@"'


@dataclass(frozen=True)
class Machine:
    """`command` only enters its network. The other methods run commands as a user, with its hostname and home."""

    name: str
    number: int
    home: Path | None = None

    @property
    def address(self) -> str:
        return f"10.77.0.{self.number}"

    @property
    def namespace(self) -> str:
        return f"weft{os.getpid()}-{self.name}"

    def command(self, *command: str) -> list[str]:
        """Return a command that runs this one in the machine's network."""
        return ["ip", "netns", "exec", self.namespace, *command]

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Let this thread's new sockets belong to the machine."""
        with Path("/proc/thread-self/ns/net").open() as own, Path(f"/run/netns/{self.namespace}").open() as other:
            _enter_network(other.fileno())
            try:
                yield
            finally:
                _enter_network(own.fileno())

    def try_run(self, *command: str) -> "subprocess.CompletedProcess[str]":
        """Run a command to its end; `weft` is the one of this checkout."""
        return subprocess.run(
            self._as_user(*command),
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
            cwd=self.home,
            env=self._environment(),
        )

    def run(self, *command: str) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.try_run(*command)
        assert done.returncode == 0, f"{self.name}: {' '.join(command)}: {done.stdout}{done.stderr}"
        return done.stdout

    def begin_cluster(self, *flags: str) -> str:
        """Run `weft up`, and return the output of `weft join`."""
        self.run("weft", "up", *flags)
        return self.run("weft", "join")

    def start(self, *command: str) -> "subprocess.Popen[str]":
        """Start a command whose output the caller reads itself. The caller must end it."""
        pipe = subprocess.PIPE
        return subprocess.Popen(
            self._as_user(*command), stdin=pipe, stdout=pipe, text=True, cwd=self.home, env=self._environment()
        )

    def service(self, name: str, *command: str, ready: str = "") -> Service:
        """Return a service on this machine, which is not started yet."""
        return Service(name, self._as_user(*command), self._environment(), ready, self.home)

    def processes(self) -> list[int]:
        return [*map(int, administer("ip", "netns", "pids", self.namespace).split())]

    def sent_bytes(self) -> int:
        """How many bytes the machine has sent over its link."""
        return int(administer(*self.command("cat", "/sys/class/net/eth0/statistics/tx_bytes")))

    def ip(self, *commands: str) -> None:
        """Change the machine's network with commands of `ip`."""
        administer("ip", "-n", self.namespace, "-batch", "-", lines="".join(f"{command}\n" for command in commands))

    def _as_user(self, *command: str) -> list[str]:
        return self.command("unshare", "--uts", "sh", "-c", _WITH_HOSTNAME, "sh", self.name, *command)

    def _environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
        path = f"{Path(sys.executable).parent}:{inherited['PATH']}"
        return {**inherited, "HOME": str(self.home or Path.home()), "PATH": path}


def _enter_network(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, 0) != 0:
        raise OSError(ctypes.get_errno(), "setns")


def administer(*command: str, lines: str = "") -> str:
    """Run a command that needs root, and return its output. Raises Unavailable if it fails."""
    if os.geteuid() != 0:
        raise Unavailable("it needs root for network namespaces")
    try:
        done = subprocess.run(command, input=lines, capture_output=True, text=True, timeout=DEADLINE_S, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise Unavailable(f"{' '.join(command)}: {getattr(error, 'stderr', '') or error}") from error
    return done.stdout
