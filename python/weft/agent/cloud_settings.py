"""The settings of a node in the cloud profile: its identity at the node API, its address and its engine pools.

The variables have the node API's names. A node in the home profile has none of these settings.
"""

from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from weft import config
from weft.model.errors import InvalidField, Misconfigured
from weft.model.ids import parse_node_id

DEFAULT_POOLS = "pool-0"
UNKNOWN_NODE = "unknown-node"
"""The name that the original program gave to machines without a known name. Two such machines would be one node."""


class CloudSettings(Struct, frozen=True, kw_only=True):
    """A node's settings in the cloud profile. Without `registers` it joins through the cluster API."""

    machine_id: str
    address: str
    pool_ids: tuple[str, ...]
    runtime_dir: Path
    watch_interval_ms: int
    heartbeat_s: int
    registers: bool


def read_cloud(env: Mapping[str, str], node_id: str) -> CloudSettings | None:
    """Read the settings of the cloud profile, None in the home profile. Raises `Misconfigured`, naming the variable."""
    heartbeat_s = config.count_of(env, "HEARTBEAT_INTERVAL_SECS", config.HEARTBEAT_S)
    watch_interval_ms = config.count_of(env, "WATCH_INTERVAL_MS", config.WATCH_INTERVAL_MS)
    if not config.is_set(env, "POOL_MANAGERD_CLOUD_PROFILE"):
        return None
    return CloudSettings(
        machine_id=config.text_of(env, "POOL_MANAGERD_MACHINE_ID") or node_id,
        address=_address(env),
        pool_ids=_pools(env),
        runtime_dir=config.path_of(env, "POOL_MANAGERD_RUNTIME_DIR") or Path(config.RUNTIME_DIR),
        watch_interval_ms=watch_interval_ms,
        heartbeat_s=heartbeat_s,
        registers=not config.text_of(env, "ORCHESTRATORD_REGISTER_ON_STARTUP")
        or config.is_set(env, "ORCHESTRATORD_REGISTER_ON_STARTUP"),
    )


def coordinator_of(env: Mapping[str, str], flag: str | None) -> Mapping[str, str]:
    """The environment with a single setting for the coordinator's URL. Raises if two variables disagree."""
    ours, theirs = config.text_of(env, "WEFT_COORDINATOR"), config.text_of(env, "ORCHESTRATORD_URL")
    if flag:
        return {**env, "WEFT_COORDINATOR": flag}
    if ours and theirs and ours.rstrip("/") != theirs.rstrip("/"):
        raise Misconfigured(
            f"WEFT_COORDINATOR={ours} and ORCHESTRATORD_URL={theirs} disagree; set one of them",
            variable="ORCHESTRATORD_URL",
        )
    if theirs:
        theirs = config.parse_web_address(theirs, "ORCHESTRATORD_URL")
    if not ours and not theirs and config.is_set(env, "POOL_MANAGERD_CLOUD_PROFILE"):
        raise Misconfigured(
            "the cloud profile has no default for the coordinator's URL; set ORCHESTRATORD_URL",
            variable="ORCHESTRATORD_URL",
        )
    return {**env, "WEFT_COORDINATOR": ours or theirs}


def name_of(env: Mapping[str, str], flag: str | None, hostname: str) -> str:
    """The node's name: from the flag, the variable or the hostname."""
    name = flag or config.text_of(env, "POOL_MANAGERD_NODE_ID") or hostname.strip()
    if not name or name == UNKNOWN_NODE:
        raise Misconfigured(
            "this machine has no unique name, and nodes with the same name count as one; set POOL_MANAGERD_NODE_ID, "
            "or pass --name",
            variable="POOL_MANAGERD_NODE_ID",
        )
    return name


def _address(env: Mapping[str, str]) -> str:
    """The URL at which this node's engines are reached. A wildcard address is refused, since others cannot use it."""
    if given := config.text_of(env, "POOL_MANAGERD_ADDRESS"):
        return config.parse_web_address(given, "POOL_MANAGERD_ADDRESS")
    if bind := config.text_of(env, "POOL_MANAGERD_ADDR"):
        host, port = config.split_address(bind, "POOL_MANAGERD_ADDR")
        if not config.is_wildcard(host):
            return config.parse_web_address(config.join_address(host, port), "POOL_MANAGERD_ADDR")
    raise Misconfigured(
        "the address of this node's engines is unknown; set POOL_MANAGERD_ADDRESS to a URL that other machines can "
        "reach",
        variable="POOL_MANAGERD_ADDRESS",
    )


def _pools(env: Mapping[str, str]) -> tuple[str, ...]:
    text = config.text_of(env, "POOL_MANAGERD_POOLS") or DEFAULT_POOLS
    named = tuple(pool.strip() for pool in text.split(",") if pool.strip())
    try:
        for pool in named:
            parse_node_id(pool, "POOL_MANAGERD_POOLS")
    except InvalidField as error:
        raise Misconfigured(
            f"POOL_MANAGERD_POOLS has an invalid pool name {pool!r}", variable="POOL_MANAGERD_POOLS"
        ) from error
    if len(set(named)) != len(named) or not named:
        raise Misconfigured(
            f"POOL_MANAGERD_POOLS must be a list of distinct pools, not {text!r}", variable="POOL_MANAGERD_POOLS"
        )
    return named
