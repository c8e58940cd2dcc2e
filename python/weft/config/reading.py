"""Reads settings as people, editors and container tools write them. All other readers use these functions.

    WEFT_RDMA="auto" in a file for `docker --env-file`      the quotes arrive with the value
    a secret that was read from a file                      a line end follows it
    a file saved by Notepad                                 begins with a byte-order mark
    --data-dir=~/weft                                       the shell leaves ~ as it is
    COORDINATOR_PORT=tcp://10.0.0.1:8080                    set by Kubernetes, for a service named `coordinator`

Each means the same as its clean form, or is refused with a sentence that names the variable and the remedy. To give a
value that really begins and ends with quotes, write two pairs of them. Only the cluster's secret keeps its quotes: they
belonged to it in the first version, whose logs and machines need the same secret.
"""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from weft.model.errors import Misconfigured

_INVISIBLE: Final = "\ufeff\u200b\u200e\u200f\u2060"
"""A byte-order mark, and marks that copying from a web page or a chat leaves."""
_QUOTES: Final = ('""', "''", "“”", "‘’", "„“", "«»")  # noqa: RUF001 - word processors write these
"""Typewriter quotes, and those into which word processors change them."""
_PATH_BYTES_MAX: Final = 4_095
_NAME_BYTES_MAX: Final = 255
_SERVICE_LINK: Final = re.compile(r"(tcp|udp|sctp)://\S+:\d+")


def clean(text: str) -> str:
    """Remove spaces, line ends and invisible marks around a value, and one pair of quotes."""
    bare = trim(text)
    return trim(bare[1:-1]) if len(bare) > 1 and bare[0] + bare[-1] in _QUOTES else bare


def text_of(env: Mapping[str, str], variable: str, *, with_quotes: bool = False) -> str:
    """The value of a variable without what tools leave around it; empty if it is not set. Raises `Misconfigured`."""
    if variable not in env:
        return ""
    text = (trim if with_quotes else clean)(env[variable])
    # Python keeps bytes that are not UTF-8 as half characters, which nothing can encode later.
    if any("\ud800" <= letter <= "\udfff" for letter in text):
        raise Misconfigured(f"{variable} is not valid UTF-8; save it as UTF-8", variable=variable)
    return text


def port_text_of(env: Mapping[str, str], variable: str) -> str:
    """As `text_of`, for a port. A Kubernetes service of the same name sets the variable to a URL, which is no port."""
    text = text_of(env, variable)
    return "" if _SERVICE_LINK.fullmatch(text) else text


def parse_path(text: str, name: str) -> Path:
    """A path as a flag gives it, with ~ for the home directory. Raises `Misconfigured`, naming `name`."""
    content = os.fsencode(text)
    if len(content) > _PATH_BYTES_MAX or max(map(len, content.split(b"/"))) > _NAME_BYTES_MAX:
        raise Misconfigured(f"{name}: the path, or a name in it, is too long for Linux; use another", variable=name)
    try:
        return Path(text).expanduser()
    except RuntimeError as error:
        raise Misconfigured(
            f"{name}: no home directory is known for {text!r}; use an absolute path", variable=name
        ) from error


def path_of(env: Mapping[str, str], variable: str) -> Path | None:
    """The path in a variable, or None if it is not set. Raises `Misconfigured`."""
    if variable not in env:
        return None
    text = clean(env[variable])
    if "-----BEGIN" in text:
        raise Misconfigured(
            f"{variable} holds a key or a certificate itself; write that to a file, and set the variable to its path",
            variable=variable,
        )
    return parse_path(text, variable) if text else None


def trim(text: str) -> str:
    """Remove spaces and invisible marks at both ends, in any order."""
    return text.strip(_INVISIBLE + "".join(filter(str.isspace, set(text))))
