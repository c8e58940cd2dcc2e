"""Writes CometBFT's home directory: its configuration, its keys and its genesis file.

The machine's key is both the validator key and the node key, so a chain file needs one key for each member. Weft's own
signatures begin with a prefix that no message of CometBFT has.
"""

import base64
import hashlib
import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from weft.config import is_loopback, join_address
from weft.config.chain import host_and_port
from weft.ledger.cometbft.abci import APP_HASH
from weft.ledger.cometbft.interface import BLOCK_BYTES_MAX, TRANSACTION_BYTES_MAX
from weft.model.chain import Chain, ChainMember
from weft.model.constants import MIB
from weft.model.escaping import toml_value
from weft.model.signing_keys import SigningKey
from weft.runtime.files import replace_file

ABCI_SOCKET: Final = "abci.sock"
RPC_SOCKET: Final = "rpc.sock"
"""Both are relative to the home directory, because a socket's path has at most 107 bytes."""
DATA: Final = "data"
_POWER: Final = "10"
"""A member skips block sync if it has a third of all power, rounded down. With 1 each, that is true of four."""

_SETTINGS: Final[dict[str, str | int | bool]] = {
    "proxy_app": f"unix://{ABCI_SOCKET}",
    "log_level": "error",
    "filter_peers": True,
    "rpc.laddr": f"unix://{RPC_SOCKET}",
    "rpc.unsafe": True,  # For `dial_peers`. Only this user can open the socket.
    "rpc.max_body_bytes": 2 * TRANSACTION_BYTES_MAX,
    "p2p.pex": False,
    "p2p.addr_book_strict": False,
    "p2p.allow_duplicate_ip": True,
    # The defaults suit a public network, where a write takes 1.4 s.
    "p2p.flush_throttle_timeout": "1ms",
    "p2p.send_rate": 100 * MIB,
    "p2p.recv_rate": 100 * MIB,
    "consensus.peer_gossip_sleep_duration": "10ms",
    "consensus.timeout_propose": "500ms",
    "consensus.timeout_prevote": "100ms",
    "consensus.timeout_precommit": "100ms",
    "consensus.timeout_commit": "0s",
    "consensus.skip_timeout_commit": True,
    "consensus.create_empty_blocks": False,
    # A block's time never decreases, so with the default of 60 s no block is valid after clocks are set back. Weft
    # does not use that time, and one member cannot choose it: it is the median of the votes.
    "consensus.block_time_tolerance": "2000000h",
    "mempool.max_tx_bytes": TRANSACTION_BYTES_MAX,
    "storage.discard_abci_responses": True,
    "tx_index.indexer": "null",
}


def node_id(member: ChainMember) -> str:
    """What CometBFT calls the holder of a key."""
    return hashlib.sha256(bytes.fromhex(member.key)).hexdigest()[:40]


def peer_address(member: ChainMember) -> str:
    """Where the others dial a member's CometBFT."""
    return f"{node_id(member)}@{join_address(host_and_port(member)[0], member.engine_port)}"


def dialled_by(chain: Chain, own: ChainMember) -> list[ChainMember]:
    """Of each two members, only one dials.

    CometBFT removes a failed connection by its peer's id. If two members dial each other at once, one can so forget the
    connection that stays open, and the other then refuses every new one as a duplicate.
    """
    return [member for member in chain.members if member.key > own.key]


def listen_host(member: ChainMember) -> str:
    """A member on loopback listens only there. Go takes 0.0.0.0 for all addresses of both families."""
    host = host_and_port(member)[0]
    return host if is_loopback(host) else "0.0.0.0"  # noqa: S104


def write_home(home: Path, chain: Chain, own: ChainMember, key: SigningKey) -> None:
    """Write everything but CometBFT's data. Raises `OSError`."""
    for folder in (home, home / "config", home / DATA):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    settings = _SETTINGS | {
        "moniker": node_id(own),
        "p2p.laddr": f"tcp://{join_address(listen_host(own), own.engine_port)}",
        "p2p.persistent_peers": ",".join(peer_address(member) for member in dialled_by(chain, own)),
    }
    lines = [f"{name} = {toml_value(value)}\n" for name, value in settings.items()]
    replace_file(home / "config/config.toml", "".join(lines).encode())
    private = {"priv_key": {"type": "tendermint/PrivKeyEd25519", "value": base64.b64encode(key.secret).decode()}}
    _write_json(home / "config/node_key.json", private)
    _write_json(home / "config/priv_validator_key.json", _validator(own) | private)
    _write_json(home / "config/genesis.json", _genesis(chain))
    if not (votes := home / DATA / "priv_validator_state.json").exists():
        _write_json(votes, {"height": "0", "round": 0, "step": 0})


def _genesis(chain: Chain) -> dict[str, Any]:
    # The first block has this time, and members reject a block from the future. The founder's clock may be ahead.
    began = datetime.fromtimestamp(1, UTC)
    return {
        "genesis_time": began.strftime("%Y-%m-%dT%H:%M:%SZ"),
        "chain_id": chain.chain_id,
        "app_hash": APP_HASH.hex(),
        "validators": [_validator(member) | {"power": _POWER} for member in chain.members],
        "consensus_params": {
            "block": {"max_bytes": str(BLOCK_BYTES_MAX), "max_gas": "-1"},
            "evidence": {"max_age_num_blocks": "100000", "max_age_duration": "172800000000000", "max_bytes": str(MIB)},
            "validator": {"pub_key_types": ["ed25519"]},
        },
    }


def _validator(member: ChainMember) -> dict[str, Any]:
    public = base64.b64encode(bytes.fromhex(member.key)).decode()
    return {"address": node_id(member).upper(), "pub_key": {"type": "tendermint/PubKeyEd25519", "value": public}}


def _write_json(path: Path, value: object) -> None:
    replace_file(path, json.dumps(value, indent=2).encode())
