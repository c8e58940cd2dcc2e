"""What `weft up --join` does for a machine that has missed a rotation of the secret, or was removed by an operator."""

import os
from pathlib import Path
from typing import Final

from weft import config
from weft.client.cluster import connect
from weft.config.machine_key import public_machine_key
from weft.machine.joining import check_invitation
from weft.machine.lock import running_node
from weft.model.errors import NodeBanned, Unauthorized, WeftError

_TIMEOUT_S: Final = 5.0


def readmit(directory: Path, invited: config.Invitation, name: str | None) -> None:
    """Lift this machine's ban, and adopt a rotated secret, so that it keeps its files and its running node.

    Nothing changes unless the coordinator accepts the secret. Raises CommandFailed if it refuses it.
    """
    name = name or running_node(directory, config.read_machine(directory) or config.MachineSettings())
    key = public_machine_key(directory)
    try:
        with connect(invited.url, secret=invited.secret, timeout=_TIMEOUT_S) as cluster:
            try:
                cluster.ask(cluster.coordinator.admission(name, key))
            except NodeBanned:
                cluster.ask(cluster.coordinator.resume(name, key))
    except Unauthorized:
        check_invitation(invited)  # It explains the refusal, also to a machine that has joined with this secret.
    except WeftError:
        pass  # The coordinator is down.
    else:
        if config.find_secret(os.environ, directory) != invited.secret.encode():
            config.adopt_secret(os.environ, directory, invited.secret.encode())
