"""Masks a secret in this process's command line, which every local user can read with `ps`."""

import contextlib
import os
from pathlib import Path
from typing import Final

_ARG_START: Final = 48 - 3
"""The field `arg_start` of proc_pid_stat(5), counted from the third, which follows the process's name."""


def mask_argument(secret: str) -> None:
    """Overwrite each argument `SECRET`, and the value of each `--option=SECRET`, with asterisks.

    `sys.argv` is a copy, and keeps its content. Where a sandbox forbids the write, the argument stays visible.
    """
    value = os.fsencode(secret)
    with contextlib.suppress(OSError, IndexError), Path("/proc/self/mem").open("r+b", buffering=0) as memory:
        address = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_ARG_START])
        for argument in Path("/proc/self/cmdline").read_bytes().split(b"\0"):
            address += len(argument)
            if value in (argument, argument.partition(b"=")[2]):
                os.pwrite(memory.fileno(), b"*" * len(value), address - len(value))
            address += 1
