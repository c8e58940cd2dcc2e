"""The demo's last step: a program that knows nothing of Weft works in more memory than it is given."""

import os
import subprocess
from pathlib import Path

from rich.console import Console

from weft.cli.demo.corpus import Corpus
from weft.cli.demo.crew import Crew, describe_status
from weft.cli.demo.report import show_skipped
from weft.config.cluster_variables import COORDINATOR
from weft.jobs.unservable_programs import find_obstacle
from weft.model.sizes import format_size
from weft.runtime.command_failed import CommandFailed

LOCAL_BYTES = 24 << 20
"""What the program may use here."""
REMOTE_BYTES = 48 << 20
"""What the lenders keep free for it."""
# GNU sort takes this much at once, with the lines and their order.
_SORTED_BYTES = 40 << 20
# It makes lines of twice this size.
_CONTENT_BYTES = 8 << 20
_LINE_BYTES = 16
_PROGRAM_S = 60.0


def run_unchanged(console: Console, crew: Crew, url: str, corpus: Corpus) -> None:
    """Sort lines with GNU sort, in ordinary memory and by `weft run`, and compare the results."""
    if (obstacle := find_obstacle(Path("/bin/sh"))) is not None:
        show_skipped(console, "`weft run`", obstacle)
        return
    lines = crew.folder / "lines"
    _write_lines(lines, corpus)
    command = f"LC_ALL=C sort --buffer-size={_SORTED_BYTES} {lines} | sha256sum"
    given, needed = format_size(LOCAL_BYTES), format_size(_SORTED_BYTES)
    console.print(f"\nunmodified GNU sort needs {needed}, and gets {given} of local memory:")
    console.print(f"  weft run --local {LOCAL_BYTES >> 20}MiB -- sort …")
    sizes = ("--local", str(LOCAL_BYTES), "--remote", str(REMOTE_BYTES), "--disk", "off")
    program = crew.start(
        "sort", "-m", "weft.cli", "run", "--library", *sizes, "--", "sh", "-c", command, environment={COORDINATOR: url}
    )
    plain = ["sh", "-c", command]
    ordinary = subprocess.run(plain, capture_output=True, text=True, timeout=_PROGRAM_S, check=True)  # noqa: S603
    if (status := program.wait(_PROGRAM_S)) != 0:
        raise CommandFailed(f"sort failed with {describe_status(status)}: {program.last_line}")
    if program.last_line != ordinary.stdout.strip():
        raise CommandFailed("sort produced different output with remote memory; please report this")
    console.print("  the output matches a run without Weft")


def _write_lines(path: Path, corpus: Corpus) -> None:
    """Write the beginning of the files as lines of hexadecimal digits."""
    left = _CONTENT_BYTES
    with path.open("w") as file:
        for block in corpus.blocks():
            content = bytes(block[:left])
            left -= len(content)
            for start in range(0, len(content), _LINE_BYTES):
                file.write(content[start : start + _LINE_BYTES].hex() + os.linesep)
            if not left:
                break
