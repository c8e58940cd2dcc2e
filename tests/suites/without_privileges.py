"""Runs the sweep and the suites of system calls through the gate in its stress mode, as a user without privileges.

    python -m tests.suites.without_privileges [sweep | sweep:PROGRAM,... | test_os ... | ltp]

It needs root to become that user. LTP names a built checkout of the Linux Test Project; without it, those tests are
left out. The suites' output stays in a temporary folder, whose name is printed.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.process.ordinary_user import USER, as_ordinary_user
from tests.suites.system_calls import CPYTHON_FILES

# Some tests must fill a socket within a second, and the stress mode slows each call.
# This applies to their network namespace only.
_SMALL_SOCKET_BUFFERS = [f"echo 4096 65536 65536 >/proc/sys/net/ipv4/tcp_{side}mem" for side in "rw"]


def main(parts: list[str]) -> int:
    if Path("/proc/sys/vm/unprivileged_userfaultfd").read_text().strip() != "0":
        raise SystemExit("weft: every user has the privilege here; run `sysctl vm.unprivileged_userfaultfd=0`")
    folder = tempfile.mkdtemp(prefix="weft-gate-")
    shutil.chown(folder, USER)
    print(f"weft: the output is in {folder}", flush=True)
    settings = {"WEFT_RUN_GATE": "stress", "PYTHONPATH": str(Path(__file__).parents[2]), "WEFT_DATA_DIR": folder}
    failed = 0
    for part in parts or ["sweep", *CPYTHON_FILES, *(["ltp"] if os.environ.get("LTP") else [])]:
        name, _, programs = part.partition(":")
        words = (
            ["tests.suites.sweep", *programs.replace(",", " ").split()] if name == "sweep" else ["tests.suites", name]
        )
        user = as_ordinary_user(may_serve_faults=False, first=_SMALL_SOCKET_BUFFERS if name == "test_socket" else ())
        python = [*user, "env", f"--chdir={folder}", sys.executable, "-m"]
        failed |= subprocess.run([*python, *words], env=settings | dict(os.environ), check=False).returncode
    return int(failed != 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
