"""Weft in a container: access to userfaultfd, and the compose file."""

import json
import os
import platform
import subprocess
import sys
from pathlib import Path

import click
import pytest
import yaml

from tests.process.object_cluster import DEADLINE_S
from weft.cli.up import up

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]

# Makes the system call userfaultfd fail, as the default profiles of container engines do, then runs `weft doctor`.
DOCTOR_IN_CONTAINER = """
import ctypes, os, struct, sys
number = int(sys.argv[1])
filters = b"".join(struct.pack("HBBI", *one) for one in [
    (0x20, 0, 0, 0),                 # load the number of the call
    (0x15, 0, 1, number),            # another one goes on after the next line
    (0x06, 0, 0, 0x00050001),        # fail with EPERM
    (0x06, 0, 0, 0x7FFF0000),        # allow
])
code = ctypes.create_string_buffer(filters)
program = struct.pack("HxxxxxxP", 4, ctypes.addressof(code))
libc = ctypes.CDLL(None, use_errno=True)
assert libc.prctl(38, 1, 0, 0, 0) == 0 and libc.prctl(22, 2, program, 0, 0) == 0, os.strerror(ctypes.get_errno())
os.execv(sys.executable, [sys.executable, "-m", "weft.cli", "doctor", "--json"])
"""


def test_device_replaces_refused_userfaultfd_call() -> None:
    number = {"x86_64": 323, "aarch64": 282}.get(platform.machine())
    if number is None or not os.access("/dev/userfaultfd", os.R_OK | os.W_OK):
        pytest.skip("needs /dev/userfaultfd, and a processor whose system calls are known here")
    done = subprocess.run(
        [sys.executable, "-c", DOCTOR_IN_CONTAINER, str(number)], capture_output=True, text=True, timeout=DEADLINE_S
    )
    findings = {finding["name"]: finding for finding in json.loads(done.stdout)["findings"]}
    assert findings["userfaultfd"]["state"] == "ok", findings["userfaultfd"]


def test_compose_file_starts_three_nodes() -> None:
    composed = yaml.safe_load((ROOT / "containers/compose.yaml").read_text())
    assert list(composed["services"]) == ["ada", "bob", "cyd"]
    for name, service in composed["services"].items():
        assert (service["hostname"], service["devices"]) == (name, ["/dev/userfaultfd"])
        program, *arguments = service["command"].split()
        assert program == "up"
        with up.make_context("up", arguments) as context:
            assert isinstance(context, click.Context)
            assert context.params["foreground"]
