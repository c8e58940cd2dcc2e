"""`weft up` on a member of a chain: the machine runs a coordinator, at the address in the chain file."""

import os
from pathlib import Path

from msgspec.structs import replace

from weft import config
from weft.cli.failure import CommandFailed
from weft.cli.up.joining import Flags
from weft.cometbft.program import find_program
from weft.config.chain import find_chain, host_and_port, stored_chain
from weft.keys.chain_membership import enter_chain


def become_member(directory: Path, flags: Flags) -> None:
    """If there is a chain, store this machine's settings for it. Raises `Misconfigured` and `CommandFailed`."""
    if flags.invitation is not None or (chain := find_chain(os.environ, directory)) is None:
        return
    find_program()
    _, port = host_and_port(enter_chain(chain, os.environ, directory))
    if flags.port not in (None, port):
        raise CommandFailed(f"the chain file gives this member port {port}; omit --port")
    settings = config.read_machine(directory) or config.MachineSettings()
    config.store_machine(directory, replace(settings, coordinator=None, port=port))


def refuse_other_chain(directory: Path) -> None:
    """Raise `CommandFailed` if WEFT_CHAIN names a chain that the running Weft is not in."""
    if find_chain(os.environ, directory) != stored_chain(directory):
        raise CommandFailed("weft is already up on this machine, without this chain; run `weft down`, then this again")
