"""Lets one `weft up` at a time start Weft in a data directory, so that a second one finds the first one's result.

The lock is an abstract socket, since the directory may not exist yet, or wait for its disk to be mounted.
"""

import errno
import hashlib
import os
import socket
import time
from pathlib import Path
from typing import Final

import click

_WAIT_S: Final = 180.0
"""Longer than a start takes. After it, `RunningLock` alone keeps the two apart."""
_LOOK_S: Final = 0.05


def await_turn(directory: Path) -> socket.socket:
    """Wait until no other `weft up` is starting. The turn ends when the returned socket is closed."""
    name = f"\0weft-up-{os.geteuid()}-{hashlib.sha256(os.fsencode(directory.resolve())).hexdigest()}"
    turn = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    ends_s, has_said = time.monotonic() + _WAIT_S, False
    while not _bind(turn, name) and time.monotonic() < ends_s:
        if not has_said:
            click.echo("weft: waiting for another `weft up` on this machine", err=True)
        has_said = True
        time.sleep(_LOOK_S)
    return turn


def _bind(turn: socket.socket, name: str) -> bool:
    """False if another process has the name. A sandbox that forbids such sockets must not prevent the start."""
    try:
        turn.bind(name)
    except OSError as error:
        return error.errno != errno.EADDRINUSE
    return True
