"""Builds the program with the cases, runs it in private namespaces, and parses what it prints."""

import os
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

FOLDER = Path(__file__).parent
REQUIREMENTS = re.findall(r'NEEDS\("(.*?)"\)', (FOLDER / "cases.c").read_text())
# The cases mount, set the host name and create IPC objects. All of that disappears with the namespaces.
UNSHARE = [
    "unshare",
    *([] if os.geteuid() == 0 else ["--map-root-user"]),
    *("--mount", "--net", "--ipc", "--uts", "--pid", "--mount-proc", "--kill-child"),
]
_PREPARE = 'ip link set lo up; mount -t tmpfs scratch "$PWD"; cd "$PWD"; exec "$@"'
_DEADLINE_S = 100


@dataclass(frozen=True)
class Run:
    """One execution of a case. Two are equal if the call had the same effect."""

    result: str
    changes: tuple[tuple[str, str], ...]
    """The path of each buffer, and a hash of what the call wrote there."""
    is_expected: bool = field(compare=False)
    resident_pages: int = field(compare=False)
    """How many pages of the buffers were resident before the call."""


@dataclass
class Case:
    """A line of `cases.c`. Natively, its runs are: plain, tight, and one for each hidden buffer."""

    call: str
    arguments: str
    requirement: str
    runs: list[Run] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.call}({self.arguments})"

    @property
    def paths(self) -> list[str]:
        """The buffers. "1.16" is the one whose address is at offset 16 of the buffer in argument 1."""
        return [path for path, _ in self.runs[0].changes]


def build(folder: Path) -> Path:
    program = folder / "cases"
    # The cases compare whole structures, including what an initializer leaves out of a union.
    flags = ["-fzero-init-padding-bits=all"]
    subprocess.run(["cc", *flags, FOLDER / "harness.c", FOLDER / "cases.c", "-o", program], check=True)
    return program


def run(command: Sequence[object], folder: Path, environment: Mapping[str, str]) -> tuple[list[Case], str]:
    """Run a command that starts the program. Returns the cases and the standard error."""
    done = subprocess.run(
        [*UNSHARE, "sh", "-ec", _PREPARE, "sh", *map(str, command)],
        cwd=folder,
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=_DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, f"status {done.returncode} after {done.stdout[-300:]}\n{done.stderr}"
    cases: list[Case] = []
    for line in done.stdout.splitlines():
        kind, *fields = line.split("\t")
        if kind == "case":
            cases.append(Case(fields[0], fields[1], fields[2]))
        else:
            is_expected, resident_pages, result, *buffers = fields
            changes = tuple(buffer.partition("=")[::2] for buffer in buffers)
            cases[-1].runs.append(Run(result, changes, is_expected == "1", int(resident_pages)))
    return cases, done.stderr


@contextmanager
def loop_device(image: Path) -> Iterator[str]:
    """The path of a new block device; empty if this user cannot make one."""
    image.write_bytes(bytes(4096))
    attach = ["sh", "-c", 'losetup --find --show "$0"', image]
    path = subprocess.run(attach, capture_output=True, text=True, check=False).stdout.strip()
    if not path:
        yield ""
        return
    with Path(path).open("rb"):
        # The kernel defers this until the last close, so a killed test leaves no device.
        subprocess.run(["losetup", "--detach", path], check=True)
        yield path
