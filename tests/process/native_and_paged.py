"""Runs a command as an ordinary user, natively and then under `weft run`."""

import os
import subprocess
import sys

from tests.process.ordinary_user import HOME, as_ordinary_user
from weft.config.cluster_variables import OWN_SETTINGS

# Runs a command natively, and then with LOCAL_MIB or half of its peak memory local. The user has their own cluster.
_BOTH = """
import os, resource, subprocess, sys
import weft.cli.demo.cluster as demo
from weft.cli.demo.crew import Crew
native = subprocess.run(sys.argv[1:], stdout=subprocess.PIPE, check=True).stdout
local = os.environ.get("LOCAL_MIB") or resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 11
with Crew({"WEFT_SECRET": "s" * 32}) as crew:
    os.environ.update(WEFT_SECRET="s" * 32, WEFT_COORDINATOR=demo.start_coordinator(crew))
    demo.start_node(crew, "a", os.environ["WEFT_COORDINATOR"], 1 << 30)
    options = ["-v", "--local", f"{local}MiB", "--remote", "900MiB", "--disk", "off"]
    run = [sys.executable, "-m", "weft.cli", "run", *options, "--"]
    paged = subprocess.run([*run, *sys.argv[1:]], stdout=subprocess.PIPE, check=True).stdout
sys.stdout.buffer.write(native + b"\\0" + paged)
"""


def run_both(*command: str, may_serve_faults: bool, **settings: str) -> tuple[str, str, str]:
    """Return the native output, the paged output, and the messages."""
    environment = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS} | settings
    done = subprocess.run(
        [*as_ordinary_user(may_serve_faults=may_serve_faults), sys.executable, "-c", _BOTH, *command],
        env=environment | {"WEFT_DATA_DIR": HOME},
        capture_output=True,
        text=True,
        timeout=580,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "pages were evicted" in done.stderr
    assert ("intercepting its system calls" in done.stderr) != may_serve_faults, done.stderr
    native, paged = done.stdout.split("\0")
    return native, paged, done.stderr
