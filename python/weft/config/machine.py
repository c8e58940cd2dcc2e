"""What `weft up` keeps about this machine: which coordinator it belongs to, and how its node runs.

The file `machine.json` in the data directory lets a restarted machine return to its cluster without any flags. It also
tells programs of this user where the coordinator is, so that `weft status` needs no variable.
"""

import contextlib
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from weft.config.addresses import is_web_url
from weft.config.closed_directory import closed_directory
from weft.config.reading import text_of
from weft.config.unmounted_disk import check_disk
from weft.model.constants import COORDINATOR_PORT
from weft.model.decoding import decode_json
from weft.model.errors import InvalidField, Misconfigured
from weft.model.ids import NodeId, parse_node_id
from weft.model.remedy import with_remedy
from weft.model.text_files import decode_text
from weft.runtime.bounded_files import read_regular
from weft.runtime.files import replace_file

MACHINE_FILE: Final = "machine.json"
SETTINGS_BYTES_MAX: Final = 1 << 20
"""A settings file has a few hundred bytes, and a list of coordinators a few thousand."""


class MachineSettings(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How this machine takes part in a cluster.

    `coordinator` is the URL of another machine's coordinator; without one, this machine runs its own, on `port`.
    `lend`, `name` and `host` are flags of `weft node`; None leaves each to its default.
    """

    coordinator: str | None = None
    port: int = COORDINATOR_PORT
    lend: str | None = None
    name: str | None = None
    host: str | None = None

    @property
    def url(self) -> str:
        """The coordinator's URL for programs of this machine."""
        return self.coordinator or f"http://127.0.0.1:{self.port}"


def node_name(env: Mapping[str, str], chosen: str | None = None) -> str:
    """The name of a node that starts here now: the chosen one, POOL_MANAGERD_NODE_ID, or the hostname.

    All of these may change while the node runs. `weft.machine.lock.running_node` returns the name that it has.
    """
    return chosen or text_of(env, "POOL_MANAGERD_NODE_ID") or socket.gethostname().strip()


def parse_node_name(name: str) -> NodeId:
    """The id of a node with this name. Raises `Misconfigured`."""
    try:
        return parse_node_id(name, "--name")
    except InvalidField as error:
        raise Misconfigured(
            f"{name!r} is not a valid node name: {error}; choose another with --name", variable="--name"
        ) from error


def read_machine(directory: Path) -> MachineSettings | None:
    """The settings that `weft up` kept, or None. Raises `Misconfigured` if they cannot be read."""
    path = directory / MACHINE_FILE
    try:
        settings = decode_json(decode_text(read_regular(path, SETTINGS_BYTES_MAX)), MachineSettings)
        if not is_web_url(settings.url):
            raise ValueError("its coordinator or port is invalid")
        return settings
    except FileNotFoundError:
        return None
    except PermissionError as error:
        raise closed_directory(directory, error) from error
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise Misconfigured(
            f"{path} cannot be read: {cause}; {_remedy(directory)}", variable="WEFT_DATA_DIR"
        ) from error


def _remedy(directory: Path) -> str:
    """How this machine returns to its cluster without the file. `weft up` alone would begin another cluster."""
    if os.path.exists(directory / "journal.sqlite"):  # noqa: PTH110 - raises nothing, whatever the path.
        return "the cluster's coordinator was on this machine: remove the file, and run `weft up` again"
    return (
        "remove the file, and run `weft up --join` with the value that `weft join` prints on the coordinator's machine"
    )


def store_machine(directory: Path, settings: MachineSettings | None) -> None:
    """Replace the settings; None removes them. Raises `Misconfigured`."""
    if settings is None:
        with contextlib.suppress(FileNotFoundError):
            (directory / MACHINE_FILE).unlink()
    else:
        replace_private_file(directory / MACHINE_FILE, msgspec.json.encode(settings) + b"\n")


def service_user(directory: Path) -> int | None:
    """The directory's owner, if root writes on its behalf. A coordinator that runs as that user must read the file."""
    with contextlib.suppress(OSError):
        if os.geteuid() == 0 and (owner := directory.stat().st_uid) != 0:
            return owner
    return None


def replace_private_file(path: Path, content: bytes, *, owner: int | None = None) -> None:
    """Write a file that only this user or `owner` can read, whole or not at all. Raises `Misconfigured`."""
    check_disk(path.parent)
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(path, content, owner=owner)
    except OSError as error:
        raise Misconfigured(
            with_remedy(f"cannot write {path}: {error.strerror}", error.errno, ends=True), variable="WEFT_DATA_DIR"
        ) from error
