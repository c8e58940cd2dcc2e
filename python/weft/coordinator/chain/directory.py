"""A member's files in its data directory, from which `open_member` makes its ports.

chain.json                the chain file
chain/program             where `cometbft` was last found
chain/ID/engine/          CometBFT's home, with the blocks, and Weft's checkpoint
chain/ID/cache/           the journal and the snapshots
"""

import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from weft import config
from weft.api.client.encryption import CoordinatorEncryption
from weft.api.client.interfaces import AsyncHttp
from weft.config.chain import CHAIN_FILE, VARIABLE, check_rules, stored_chain, write_chain
from weft.config.machine_key import read_machine_key
from weft.coordinator.chain.backend import ChainPorts
from weft.coordinator.chain.cache import ChainCache
from weft.coordinator.chain.requests import chain_key
from weft.coordinator.cluster_keys import ClusterKeys
from weft.ledger.cometbft.home import DATA, listen_host, write_home
from weft.ledger.cometbft.process import CometBftProcess
from weft.ledger.cometbft.program import find_program
from weft.ledger.journal.sqlite import TAIL_NOTE, SqliteJournal
from weft.ledger.journal.tail_note import read_tail
from weft.model.chain import Chain, ChainMember
from weft.model.errors import Misconfigured
from weft.model.remedy import with_remedy
from weft.model.signing_keys import SigningKey
from weft.runtime.telemetry import Log

FOLDER: Final = "chain"


def member_key(directory: Path) -> SigningKey:
    """The machine's key, for requests. Raises `Misconfigured`."""
    if (key := read_machine_key(directory)) is None:
        raise Misconfigured(f"{directory} has no machine key; run `weft chain key` first", variable="WEFT_DATA_DIR")
    return chain_key(key)


def cache_of(chain: Chain, directory: Path, publisher: SigningKey) -> ChainCache:
    """The cache of a chain in a data directory."""
    checkpoint = _home(chain, directory) / DATA / "weft-checkpoint"
    return ChainCache(
        chain, directory / FOLDER / chain.chain_id / "cache", checkpoint, member_key(directory), publisher
    )


async def open_member(
    chain: Chain, own: ChainMember, directory: Path, keys: ClusterKeys, env: Mapping[str, str], log: Log
) -> ChainPorts:
    """Prepare CometBFT, and load the cache. The caller has locked the directory. Raises `Misconfigured`."""
    check_rules(chain)
    program, key, home = find_program(directory), member_key(directory), _home(chain, directory)
    _check_port(own)
    adopt_chain(chain, directory, keys.publisher)
    try:
        write_home(home, chain, own, key)
    except OSError as error:
        message = with_remedy(f"cannot write {home}: {error.strerror}", error.errno)
        raise Misconfigured(message, variable="WEFT_DATA_DIR") from error
    cache, own_env = cache_of(chain, directory, keys.publisher), {**env, "WEFT_DATA_DIR": str(directory)}

    def connect(url: str) -> AsyncHttp:
        from weft.api.client.http import AsyncHttpxHttp  # Only a member needs it, and it is slow to import.

        encryption = CoordinatorEncryption(url, keyring=lambda: keys.keyring, env=own_env)
        return AsyncHttpxHttp(url, encryption=encryption, fails_over=False, is_trusted=False)

    cometbft = CometBftProcess(program, home, chain, own, log)
    return ChainPorts(chain, key, cometbft, cache, await cache.open(SqliteJournal, log), connect)


def _home(chain: Chain, directory: Path) -> Path:
    return directory / FOLDER / chain.chain_id / "engine"


def adopt_chain(chain: Chain, directory: Path, publisher: SigningKey) -> None:
    """Make it the directory's chain, unless it lacks writes that this directory has."""
    if (before := stored_chain(directory)) == chain:
        return
    if before is None:
        tail = read_tail(directory / TAIL_NOTE)
        reached = 0 if tail is None else tail.position
    else:
        checkpoint = cache_of(before, directory, publisher).read_checkpoint()
        reached = before.position if checkpoint is None else checkpoint.position
    if reached > chain.position:
        raise Misconfigured(
            f"this chain begins at position {chain.position}, and the log in {directory} has reached {reached}, so "
            f"writes would be lost. Unset {VARIABLE} if it names an old file, or run `weft chain found` again here",
            variable=VARIABLE,
        )
    write_chain(directory / CHAIN_FILE, chain)


def _check_port(own: ChainMember) -> None:
    host = listen_host(own)
    try:
        socket.create_server((host, own.engine_port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        raise Misconfigured(
            f"CometBFT cannot listen on {config.join_address(host, own.engine_port)}: {error.strerror}; "
            "stop the program that uses this port",
            variable=VARIABLE,
        ) from error
