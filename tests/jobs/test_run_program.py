"""What `weft run` says of a program that cannot be started."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

RUN = "import sys; from weft.jobs.program import run; run(sys.argv[1:], lambda: None).exit()"


@pytest.mark.parametrize(
    ("first_line", "status", "said"),
    [
        (None, 127, "no such program"),
        ("#!/nowhere/interpreter", 127, "its interpreter was not found"),
        ("not a program\0", 126, "could not be started: Exec format error"),
    ],
)
def test_failed_start_says_what_is_missing(tmp_path: Path, first_line: str | None, status: int, said: str) -> None:
    program = tmp_path / "program"
    if first_line is not None:
        program.write_text(f"{first_line}\n")
        program.chmod(0o755)
    done = subprocess.run([sys.executable, "-c", RUN, str(program)], capture_output=True, text=True, check=False)
    assert (done.returncode, said in done.stderr) == (status, True), done.stderr


def test_program_does_not_inherit_what_python_ignores() -> None:
    shown = subprocess.run(
        [sys.executable, "-c", RUN, "grep", "SigIgn", "/proc/self/status"], capture_output=True, check=True
    )
    ignored = int(shown.stdout.split()[1], 16)
    assert [number for number in (signal.SIGPIPE, signal.SIGXFSZ) if ignored & 1 << number - 1] == []
