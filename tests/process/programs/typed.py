"""Runs `weft` commands without starting Python for each: reads a command as JSON, forks, and answers as JSON.

    {"arguments": ["put", "file"], "until": null}     →  {"status": 0, "told": "…"}

With `until`, the command goes on in the background, and the answer comes when it has printed that text.
"""

import json
import os
import sys
import tempfile
import time
from contextlib import suppress

from weft.cli.__main__ import main

DEADLINE_S = 60.0


def run(arguments: list[str], output: int) -> int:
    """Start a command, and return its process id."""
    if process := os.fork():
        return process
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.setsid()
    sys.argv = ["weft", *arguments]
    if arguments[0] == "up":
        sys.stdout.isatty = lambda: True  # It shows the secret only to a person.
    try:
        main()
    except SystemExit as ended:
        sys.stdout.flush()
        os._exit(ended.code if isinstance(ended.code, int) else 1)
    os._exit(0)


for line in sys.stdin:
    asked = json.loads(line)
    with tempfile.TemporaryFile() as output:
        process, status, told = run(asked["arguments"], output.fileno()), None, ""
        ends_at = time.monotonic() + DEADLINE_S
        while status is None and time.monotonic() < ends_at and not (asked["until"] and asked["until"] in told):
            with suppress(ChildProcessError):
                ended, how = os.waitpid(process, os.WNOHANG)
                status = os.waitstatus_to_exitcode(how) if ended else None
            told = os.pread(output.fileno(), 1 << 20, 0).decode(errors="replace")
            time.sleep(0.005)
        print(json.dumps({"status": status, "told": told, "process": process}), flush=True)
