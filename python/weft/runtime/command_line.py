"""Masks secrets in this process's command line, which every local user can read with `ps`."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from weft.model.url_redaction import redact

_ARG_START: Final = 48 - 3
"""The field `arg_start` of proc_pid_stat(5), counted from the third, which follows the process's name."""


def mask_credentials() -> None:
    """Remove the logins and queries of the URLs in all arguments."""
    _rewrite(lambda argument: os.fsencode(redact(os.fsdecode(argument))) if b"://" in argument else argument)


def mask_argument(secret: str) -> None:
    """Overwrite each argument `SECRET`, and the value of each `--option=SECRET`, with asterisks."""
    value = os.fsencode(secret)
    # `mask_credentials` may have rewritten a part of it.
    forms = (value, os.fsencode(redact(secret)).ljust(len(value), b"*"))

    def shorten(argument: bytes) -> bytes:
        is_secret = argument in forms or argument.partition(b"=")[2] in forms
        return argument[: len(argument) - len(value)] if is_secret else argument

    _rewrite(shorten)


def _rewrite(shorten: Callable[[bytes], bytes]) -> None:
    """Replace each argument by its shortened form, filled up with asterisks.

    `sys.argv` is a copy, and keeps its content. Where a sandbox forbids the write, the argument stays visible.
    """
    with contextlib.suppress(OSError, IndexError), Path("/proc/self/mem").open("r+b", buffering=0) as memory:
        address = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_ARG_START])
        for argument in Path("/proc/self/cmdline").read_bytes().split(b"\0"):
            if len(shown := shorten(argument)) < len(argument):
                os.pwrite(memory.fileno(), shown.ljust(len(argument), b"*"), address)
            address += len(argument) + 1
