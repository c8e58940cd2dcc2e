"""The demos as processes: each prints its steps, ends by itself, and leaves nothing behind."""

import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from click.testing import CliRunner

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S
from weft.cli.demo import command, story
from weft.dataplane import MachineMemory

pytestmark = pytest.mark.process


def demo(*arguments: str, temporary: Path) -> "subprocess.Popen[str]":
    return subprocess.Popen(
        [sys.executable, "-m", "weft.cli", "demo", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(temporary), "COLUMNS": "120"},
    )


def processes_mentioning(text: str) -> list[str]:
    """Return the command lines and directories of processes whose files are under `text`."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and int(entry.name) != os.getpid():
            try:
                described = (entry / "cmdline").read_bytes() + bytes((entry / "cwd").readlink())
            except OSError:
                continue
            if text.encode() in described:
                found.append(described.decode(errors="replace"))
    return found


@pytest.fixture
def temporary() -> Iterator[Path]:
    """A folder for a demo's files. Its path is short enough for sockets."""
    with tempfile.TemporaryDirectory() as made:
        yield Path(made)


def check_demo(*arguments: str, temporary: Path, prints: Sequence[str]) -> None:
    """Run a demo to its end, which must print these texts and leave nothing behind."""
    process = demo(*arguments, temporary=temporary)
    output, errors = process.communicate(timeout=2 * DEADLINE_S)
    assert process.returncode == 0, output + errors
    assert [part for part in prints if part not in " ".join(output.split())] == [], output
    assert (list(temporary.iterdir()), processes_mentioning(str(temporary))) == ([], [])


def running_demo(temporary: Path) -> "subprocess.Popen[str]":
    """Start the demo, and wait until its first node lends memory."""
    process = demo("--size", "12MiB", temporary=temporary)
    assert process.stdout is not None
    while "lending" not in process.stdout.readline():
        assert process.poll() is None, process.communicate()
    return process


def test_region_demo_completes_and_cleans_up(tmp_path: Path, temporary: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(os.urandom(1_000_003))
    parts = (
        "matches the original files",
        "sequential",
        "x[3000:4000] = 4.0",
        "is [1. 2. 3. 4. 0.]: every write is visible",
        "the values are sorted, and their sum matches the input",
        "page lost: region demo",
        "SIGBUS, Bus error",
        "extent_lost",
    )
    check_demo(str(file), "--size", "12MiB", temporary=temporary, prints=parts)


def test_demo_finishes_with_little_memory_and_no_paging(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command, "measure_memory", lambda: MachineMemory(total_bytes=1 << 29, available_bytes=1 << 29))
    monkeypatch.setattr(story, "report_machine", lambda: {"userfaultfd": False, "signal_paging_error": "forbidden"})

    done = CliRunner().invoke(command.demo)

    assert done.exit_code == 0, done.output
    assert "using --size 32MiB" in done.stdout
    assert re.search(r"visible\n\nskipping mapped regions and `weft run`: .+\n\nall processes", done.stdout)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_demo_ends_its_processes(number: signal.Signals, temporary: Path) -> None:
    process = running_demo(temporary)

    process.send_signal(number)
    _, errors = process.communicate(timeout=DEADLINE_S)

    assert process.returncode == 1
    assert "Traceback" not in errors
    assert "all demo processes were stopped" in errors
    assert (list(temporary.iterdir()), processes_mentioning(str(temporary))) == ([], [])


def test_killed_demo_ends_its_processes(temporary: Path) -> None:
    process = running_demo(temporary)

    process.kill()
    process.communicate(timeout=DEADLINE_S)

    wait_until(lambda: not processes_mentioning(str(temporary)), deadline_s=DEADLINE_S)


def test_ledger_demo_recovers_from_layer_failures(temporary: Path) -> None:
    parts = (
        "fallback_secondary",
        "fallback_emergency",
        "1 reconciliation for 1 failover",
        "and 0 lost",
        "rebuilt from the primary alone is the same",
        "compared byte for byte, 0 differ",
    )
    check_demo("ledger", temporary=temporary, prints=parts)


def test_receipts_demo_tolerates_faulty_coordinators(temporary: Path) -> None:
    parts = (
        "three are left: receipt 2",
        "was detected as faulty: combining signature shares failed because of member",
        "nothing is signed: the receipt waits until three can sign again",
        "signed by 3 of 4 coordinators",
    )
    check_demo("receipts", temporary=temporary, prints=parts)
