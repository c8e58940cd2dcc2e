"""The settings of a node. All of them are checked before the node starts."""

from collections.abc import Callable, Mapping
from pathlib import Path

from msgspec import Struct

from weft import config
from weft.agent.cloud_settings import CloudSettings, coordinator_of, name_of, read_cloud
from weft.agent.gpu_meter import GpuReading
from weft.agent.memory_offer import automatic_share
from weft.agent.objects.worker import SCRUB_BYTES_PER_S, SCRUB_EVERY_MS
from weft.client.connection.announced_address import choose_addresses
from weft.config.machine import parse_node_name
from weft.dataplane import MachineMemory
from weft.model.constants import DRAIN_MS_MAX, PORT_FIRST, PORT_LAST
from weft.model.errors import Misconfigured
from weft.model.ids import NodeId
from weft.model.sizes import format_size, parse_size
from weft.model.stripes import STRIPE_BYTES

CLUSTER_NAME = "weft"
_AUTO = "auto"


class NodeSettings(Struct, frozen=True, kw_only=True):
    """A node's settings. It binds `listen_host`, and peers use `host`.

    `given_host` is that address as it was set, or None. `host_changes` means that `host` was found and not configured,
    so it may change.
    """

    name: NodeId
    lend_bytes: int
    # Whether that is a share of the machine's memory, and changes with the limit of its container.
    lends_share: bool = False
    listen_host: str
    host: str
    given_host: str | None = None
    host_changes: bool = False
    port_first: int
    port_last: int
    cluster_name: str
    url: str
    other_urls: tuple[str, ...] = ()
    hostname: str
    cpu_count: int
    memory_bytes: int
    objects: Path | None = None
    # Whether that folder is named after the hostname, which may have changed.
    is_named_by_host: bool = False
    store_capacity_bytes: int | None = None
    scrub_bytes_per_s: int = SCRUB_BYTES_PER_S
    scrub_every_ms: int = SCRUB_EVERY_MS
    drain_ms: int = DRAIN_MS_MAX
    cloud: CloudSettings | None = None
    gpus: tuple[GpuReading, ...] = ()


def read_settings(
    env: Mapping[str, str],
    *,
    hostname: str,
    cpu_count: int,
    memory: MachineMemory,
    name: str | None = None,
    lend: str = "0",
    host: str | None = None,
    listen: str | None = None,
    coordinator: str | None = None,
    port_first: int = PORT_FIRST,
    port_last: int = PORT_LAST,
    objects: str | None = None,
    store_capacity: str | None = None,
    scrub_rate: str | None = None,
    scrub_every_ms: int = SCRUB_EVERY_MS,
    drain_ms: int = DRAIN_MS_MAX,
    route_to: Callable[[str], str] | None = None,
    gpus: tuple[GpuReading, ...] = (),
) -> NodeSettings:
    """Read the settings. The arguments come from flags and override the environment.

    Raises `Misconfigured` for more memory than the machine has, an invalid port range, or an address that other
    machines can reach if there is no secret to protect the memory.
    """
    lend_bytes = automatic_share(memory.total_bytes) if lend == _AUTO else _lent(lend, memory)
    url, *other_urls = config.coordinator_urls(coordinator_of(env, coordinator))
    node_id = parse_node_name(name_of(env, name, hostname))
    addresses = choose_addresses(url, host, listen, route_to)
    if not config.is_loopback(addresses.listen_host) and config.find_secret(env) is None:
        raise Misconfigured(
            f"other machines can reach {addresses.host}, and without the cluster's secret this node's memory is "
            "unprotected; set WEFT_SECRET (see `weft join` on the coordinator's machine), or omit --host",
            variable="WEFT_SECRET",
        )
    if not 1 <= port_first <= port_last <= 65_535:
        raise Misconfigured(
            f"--port-first {port_first} and --port-last {port_last} are not a port range", variable="--port-first"
        )
    return NodeSettings(
        name=node_id,
        lend_bytes=lend_bytes,
        lends_share=lend == _AUTO,
        listen_host=addresses.listen_host,
        host=addresses.host,
        given_host=host,
        host_changes=addresses.changes,
        port_first=port_first,
        port_last=port_last,
        cluster_name=config.text_of(env, "WEFT_CLUSTER") or CLUSTER_NAME,
        url=url,
        other_urls=tuple(other_urls),
        hostname=hostname,
        cpu_count=cpu_count,
        memory_bytes=memory.total_bytes,
        objects=_store(env, objects, node_id),
        is_named_by_host=objects is None and node_id == hostname.strip(),
        store_capacity_bytes=parse_size(store_capacity) if store_capacity is not None else None,
        scrub_bytes_per_s=max(1, parse_size(scrub_rate)) if scrub_rate is not None else SCRUB_BYTES_PER_S,
        scrub_every_ms=scrub_every_ms,
        drain_ms=drain_ms,
        gpus=gpus,
        cloud=read_cloud(env, node_id),
    )


def _lent(lend: str, memory: MachineMemory) -> int:
    lend_bytes = parse_size(lend)
    if 0 < lend_bytes < STRIPE_BYTES:
        raise Misconfigured(
            f"--lend {lend} is {format_size(lend_bytes)}, less than one stripe ({format_size(STRIPE_BYTES)}); add a "
            "unit, such as 3GiB, or use 0 to lend nothing",
            variable="--lend",
        )
    if lend_bytes > memory.total_bytes:
        raise Misconfigured(
            f"--lend {format_size(lend_bytes)} exceeds this machine's memory: {format_size(memory.total_bytes)} "
            f"total, {format_size(memory.available_bytes)} available; lend less",
            variable="--lend",
        )
    return lend_bytes


def _store(env: Mapping[str, str], objects: str | None, name: str) -> Path | None:
    """The directory for this node's objects, or None for `none`. Each node of a machine has its own."""
    if objects == "none":
        return None
    return config.parse_path(objects, "--objects") if objects else config.data_directory(env) / "objects" / name
