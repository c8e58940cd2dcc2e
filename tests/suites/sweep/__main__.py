"""Runs each program of `programs.toml` without and under `weft run`, and compares what it prints and writes.

    python -m tests.suites.sweep [PROGRAM...]
    python -m tests.suites.sweep --packages      the Debian packages that it needs

Each program must give the same result with part of its memory evicted, or be refused before it starts. The status is 1
if one differs, crashes or hangs, or if too few were paged.
"""

import contextlib
import errno
import hashlib
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.suites.__main__ import LENT_BYTES, SECRET
from tests.suites.sweep.inputs import write_inputs
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

HERE = Path(__file__).parent
TABLE = tomllib.loads((HERE / "programs.toml").read_text())
PAGED_COUNT_MIN = 200
LIMIT_S = 900 if os.environ.get("WEFT_RUN_GATE") == "stress" else 120
REQUEST_COUNT = 30
UNDER = [
    sys.executable,
    "-m",
    "weft.cli",
    "run",
    "--library",
    "--local",
    "16MiB",
    "--remote",
    "400MiB",
    "--disk",
    "off",
    "--",
]
REFUSAL = "`weft run` does not work here: "
GATE_ENDED = "cannot be pinned"
GATE_MISSED = "has failed with EFAULT"
GOOD = ("equal", "equal, not paged", "equal, paging ended", "refused")
ENVIRONMENT = {
    "PATH": "/usr/bin:/usr/sbin:/bin:/sbin",
    "LANG": "C.UTF-8",
    "SOURCE_DATE_EPOCH": "1700000000",
    "OMP_NUM_THREADS": "4",
    "OMP_WAIT_POLICY": "passive",
    "WEFT_SECRET": SECRET,
    **{name: os.environ.get(name, "") for name in ("WEFT_HIDE_KERNEL_FEATURES", "WEFT_RUN_GATE")},
}


@dataclass(frozen=True)
class Task:
    """A command, whose last word may be `<FILE`. A server gets `request` on `port` many times, and then SIGTERM."""

    command: str
    request: str = ""
    port: int = 0

    @property
    def program(self) -> str:
        return Path(self.command.split(maxsplit=1)[0]).name


@dataclass(frozen=True)
class Outcome:
    """`status` is None if the program did not exit in time. `digest` covers its output and the files that it wrote."""

    status: int | None
    digest: str
    errors: str


def ask(task: Task, server: "subprocess.Popen[bytes]") -> bytes:
    """The bodies of a server's replies. Raises OSError if it does not reply."""
    ends_s, replies = time.monotonic() + LIMIT_S, list[bytes]()
    while len(replies) < REQUEST_COUNT:
        try:
            with socket.create_connection(("127.0.0.1", task.port), LIMIT_S) as connection:
                connection.sendall(task.request.encode())
                replies.append(connection.makefile("rb").read().split(b"\r\n\r\n", 1)[-1])
        except ConnectionRefusedError:
            if replies or server.poll() is not None or time.monotonic() > ends_s:
                raise
            time.sleep(0.05)
    return b"".join(replies)


def await_closed(port: int) -> None:
    """A killed worker keeps the port for a moment, and would reset the first connection of the next run."""
    ends_s = time.monotonic() + LIMIT_S
    while time.monotonic() < ends_s:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == errno.ECONNREFUSED:
                return
        time.sleep(0.05)


def attempt(task: Task, before: list[str], folder: Path, environment: dict[str, str]) -> Outcome:
    """Run a task in an empty folder."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    words = shlex.split(task.command)
    source = folder / words.pop()[1:] if words[-1].startswith("<") else Path(os.devnull)
    status, output = None, b""
    with source.open("rb") as given, tempfile.TemporaryFile() as printed, tempfile.TemporaryFile() as errors:
        streams = {"stdin": given, "stdout": printed, "stderr": errors}
        process = subprocess.Popen([*before, *words], cwd=folder, env=environment, start_new_session=True, **streams)  # type: ignore[call-overload]
        with contextlib.suppress(subprocess.TimeoutExpired, OSError):
            if task.port:
                output = ask(task, process)
                process.terminate()
            status = process.wait(LIMIT_S)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        if task.port:
            await_closed(task.port)
        printed.seek(0)
        errors.seek(0)
        if not task.port:
            files = sorted(path for path in folder.rglob("*") if path.is_file())
            output = printed.read() + b"".join(path.read_bytes() for path in files)
        digest = hashlib.sha256(output).hexdigest() if output else ""
        # A shell reports a signal so, and `weft run` too.
        status = 128 - status if status is not None and status < 0 else status
        # Whether a server has set its handler for SIGTERM by then is a matter of timing.
        status = 0 if task.port and status == 128 + signal.SIGTERM else status
        return Outcome(status, digest, errors.read().decode(errors="replace").strip())


def judge(task: Task, root: Path, url: str) -> tuple[str, str]:
    """What became of a task under `weft run`, and details."""
    folder, mark = root / "work", root / "marks" / "paged"
    environment = ENVIRONMENT | {"HOME": str(root), COORDINATOR: url}
    try:
        ordinary = attempt(task, [], folder, environment)
    except FileNotFoundError as error:
        return "NOT INSTALLED", str(error)
    # SAT solvers exit with 10 or 20, and diff with 1.
    if not ordinary.digest or ordinary.status not in (0, 1, 10, 20):
        return "FAILS WITHOUT WEFT", f"status {ordinary.status}: {ordinary.errors[-300:]}"
    mark.unlink(missing_ok=True)
    pressure = {"LD_PRELOAD": str(root / "pressure.so"), "PAGED_MARK": str(mark)}
    served = attempt(task, UNDER, folder, environment | pressure)
    if REFUSAL in served.errors and not served.digest:
        return "refused", served.errors.partition(REFUSAL)[2]
    if served.status is None:
        return "HANGS OR DOES NOT REPLY", served.errors[-300:]
    if (served.status, served.digest) != (ordinary.status, ordinary.digest):
        return "DIFFERS", f"status {ordinary.status}, then {served.status}: {served.errors[-300:]}"
    for words, verdict in ((GATE_MISSED, "EFAULT"), (GATE_ENDED, "equal, paging ended")):
        if line := next((line for line in served.errors.splitlines() if words in line), None):
            return verdict, line
    return "equal" if mark.exists() else "equal, not paged", ""


def prepare(root: Path, derived: Sequence[str] = TABLE["derived"]) -> None:
    """Write the programs' inputs, and build the library that makes them page."""
    write_inputs(root, TABLE["sources"], derived)
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", root / "pressure.so", HERE / "pressure.c"], check=True)


def sweep(names: Sequence[str], fill: Callable[[Path], object] = prepare) -> Counter[str]:
    """Print a row for each program, and return the count of each verdict. `fill` puts the inputs into a folder."""
    tasks = [Task(command) for commands in TABLE["commands"].values() for command in commands]
    tasks += [Task(**server) for server in TABLE["servers"].values()]
    verdicts = dict[str, str]()
    with tempfile.TemporaryDirectory() as made, Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        root = Path(made)
        (root / "marks").mkdir()
        # Servers drop their privileges.
        root.chmod(0o755)
        (root / "marks").chmod(0o777)
        fill(root)
        url = start_coordinator(crew)
        for name in ("a", "b"):
            start_node(crew, name, url, LENT_BYTES)
        for task in (task for task in tasks if not names or task.program in names):
            assert task.program not in verdicts, f"{task.program} is listed twice"
            began_s = time.monotonic()
            verdicts[task.program], details = judge(task, root, url)
            print(
                f"{task.program}: {verdicts[task.program]}; {time.monotonic() - began_s:.1f} s. {details}", flush=True
            )
    counts = Counter(verdicts.values())
    print(f"{len(verdicts)} programs: " + ", ".join(f"{count} {verdict}" for verdict, count in counts.most_common()))
    return counts


def main(names: list[str]) -> int:
    counts = sweep(names)
    return int(any(verdict not in GOOD for verdict in counts) or counts["equal"] < (1 if names else PAGED_COUNT_MIN))


if __name__ == "__main__":
    if sys.argv[1:] == ["--packages"]:
        print(*TABLE["libraries"], *TABLE["commands"], *TABLE["servers"])
    else:
        sys.exit(main(sys.argv[1:]))
