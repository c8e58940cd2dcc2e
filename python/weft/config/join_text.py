"""The text that adds a machine to a cluster, `SECRET@HOST`, and the secret that a joining machine keeps.

The secret is copied by the person who types the line. It never crosses the network, because requests carry a token
that is derived from it.
"""

import re
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from weft.config.addresses import join_address, parse_web_address
from weft.config.keyring_file import SECRET_FILE, read_keyring
from weft.config.machine import SETTINGS_BYTES_MAX, replace_private_file
from weft.config.reading import clean
from weft.model.constants import COORDINATOR_PORT
from weft.model.errors import Misconfigured
from weft.runtime.bounded_files import read_regular

_JOURNAL = "journal.sqlite"
_ENCODED: Final = "weft-hex:"
"""Precedes a secret with spaces, quotes or line breaks, such as the two lines of `openssl rand -base64 64`."""
_LINE_BREAK: Final = re.compile(r"[\r\n]")
_COMMAND: Final = re.compile(r"(\S*[$#]\s+)?(sudo\s+)?\S*weft\s+(up|service install)\s")
_MAIL: Final = re.compile(r"^<?(mailto:)?", re.IGNORECASE)
_FLAG: Final = re.compile(r"(?<=\S)\s+--\w")
"""The next flag, after the text."""


class Invitation(msgspec.Struct, frozen=True):
    """Where a cluster's coordinator is, and the cluster's secret."""

    url: str
    secret: str


def clean_invitation(text: str) -> str:
    """The text alone, of what people paste.

    weft up --join SECRET@HOST --lend 4GiB      the whole line
    mailto:SECRET@HOST, <SECRET@HOST>.          a mail program took it for an address
    SECR⏎ET@HOST                                a narrow terminal or a mail broke the line
    """
    text = "".join(map(str.strip, _LINE_BREAK.split(clean(text))))
    text = clean(text.rpartition("--join")[2].removeprefix("=")) if _COMMAND.match(text) else text
    secret, at, host = text.rpartition("@") if _FLAG.search(text) is None else _FLAG.split(text)[0].rpartition("@")
    if not at:
        return clean(_MAIL.sub("", text))
    return f"{_MAIL.sub('', secret)}@{host.rstrip('>.,; ')}"


def parse_invitation(text: str) -> Invitation:
    """Parse `SECRET@HOST`, `SECRET@HOST:PORT` or `SECRET@URL`. Raises `Misconfigured`, without the secret."""
    secret, at, host = clean_invitation(text).rpartition("@")
    if secret and host.startswith(("http://", "https://")):
        return Invitation(parse_web_address(host, "--join"), parse_secret(secret))
    if not at or not secret or not host or "/" in host:
        raise Misconfigured(
            "--join expects SECRET@HOST, as printed by `weft up` on the first machine; `weft join` there prints it "
            "again",
            variable="--join",
        )
    url = parse_web_address(host, "--join")
    has_port = host.rpartition(":")[2].isdigit() and not host.endswith("]") and (host.count(":") == 1 or "]:" in host)
    return Invitation(url if has_port else f"{url}:{COORDINATOR_PORT}", parse_secret(secret))


def parse_secret(text: str) -> str:
    """The secret that the first part of an invitation stands for."""
    if text.startswith(_ENCODED):
        with suppress(ValueError):
            return bytes.fromhex(text.removeprefix(_ENCODED)).decode()
    return text


def write_invitation(secret: str, host: str, port: int) -> str:
    """The text that `parse_invitation` reads."""
    bracketed = join_address(host, port).rpartition(":")[0]
    return f"{_write_secret(secret)}@{bracketed}" + ("" if port == COORDINATOR_PORT else f":{port}")


def write_invitation_to(secret: str, url: str) -> str:
    """The same for a coordinator's URL. Only that of a proxy is written in full."""
    parts = urlsplit(url)
    if parts.scheme != "http" or parts.path or parts.port is None:
        return f"{_write_secret(secret)}@{url}"
    # The interface of a link-local address differs on each machine.
    return write_invitation(secret, (parts.hostname or "").partition("%")[0], parts.port)


def _write_secret(secret: str) -> str:
    """A secret that a shell or a terminal would change is encoded."""
    return secret if shlex.quote(secret) == secret else _ENCODED + secret.encode().hex()


def keep_secret(directory: Path, secret: str) -> None:
    """Store the secret of the cluster that this machine joins.

    Raises `Misconfigured` if the directory has the log of a cluster of its own, which is signed with the secret there.
    """
    path, secret = directory / SECRET_FILE, read_keyring(directory, secret.encode()).current.decode()
    try:
        known = read_regular(path, SETTINGS_BYTES_MAX).decode().strip()
    except OSError, ValueError:
        known = None
    if known == secret:
        return
    if known is not None and (directory / _JOURNAL).exists():
        raise Misconfigured(
            f"{directory} has the log and the secret of a cluster that this machine created; move the directory, or "
            "set WEFT_DATA_DIR to another one, and join again",
            variable="WEFT_DATA_DIR",
        )
    replace_private_file(path, secret.encode() + b"\n")
