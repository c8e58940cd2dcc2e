"""The settings of nodes and programs that use a cluster: where its coordinator is, and whether to use RDMA.

    WEFT_COORDINATOR   the coordinators' URLs; without it, COORDINATOR_HOST and COORDINATOR_PORT, or ORCHD_ADDR
    WEFT_RDMA          auto (the default), on, off, or the name of a device
    WEFT_REPLICAS      the replicas of new named data

docs/reference/variables.md lists every variable with its default.
"""

import contextlib
from collections.abc import Mapping

from weft.config.addresses import join_address, parse_web_address, parse_web_addresses, reachable_host
from weft.config.coordinator import listen_address
from weft.config.credentials import joined_directory
from weft.config.machine import MachineSettings, read_machine
from weft.config.reading import text_of
from weft.config.tls import is_tls_set
from weft.model.constants import COORDINATOR_HOST, COORDINATOR_PORT
from weft.model.errors import Misconfigured
from weft.model.region import REGION_REPLICAS_MAX, Replicas


def coordinator_urls(env: Mapping[str, str], given: str | None = None) -> tuple[str, ...]:
    """The configured coordinators, without a slash at the end: the given ones, or from the variables or `weft up`."""
    if given is not None:
        return parse_web_addresses(given, "url")
    if listed := text_of(env, "WEFT_COORDINATOR"):
        return parse_web_addresses(listed, "WEFT_COORDINATOR")
    host, port = listen_address(env)
    if host is None and port is None and (machine := _own_machine(env)) is not None:
        return (machine.url,)
    address = join_address(reachable_host(host or COORDINATOR_HOST), port or COORDINATOR_PORT)
    return (parse_web_address(f"http://{address}", "COORDINATOR_HOST or ORCHD_ADDR"),)


def coordinator_url(env: Mapping[str, str]) -> str:
    """The first of them."""
    return coordinator_urls(env)[0]


def replicas_of_new_data(env: Mapping[str, str], given: int | None, *, temporary: bool = False) -> Replicas:
    """The given number, or else one for temporary data, or else the default. Raises `Misconfigured`."""
    if given is not None:
        return given
    if temporary:
        return 1
    if not (text := text_of(env, "WEFT_REPLICAS")):
        return "default"
    if text not in map(str, range(1, REGION_REPLICAS_MAX + 1)):
        message = f"WEFT_REPLICAS must be a number from 1 to {REGION_REPLICAS_MAX}, not {text[:20]!r}"
        raise Misconfigured(message, variable="WEFT_REPLICAS")
    return int(text)


def names_coordinator(env: Mapping[str, str]) -> bool:
    """Whether a variable or `weft up` says where the coordinator is."""
    is_set = bool(text_of(env, "WEFT_COORDINATOR")) or listen_address(env) != (None, None)
    return is_set or _own_machine(env) is not None


def lend_command(env: Mapping[str, str]) -> str:
    """The command that lends memory of this machine: `weft up` if it takes part in a cluster in that way."""
    with contextlib.suppress(Misconfigured):
        if _own_machine(env) is not None:
            return "weft up --lend"
    return "weft node --lend"


def _own_machine(env: Mapping[str, str]) -> MachineSettings | None:
    """What `weft up` kept about this machine. A user without a home has no such file."""
    try:
        directory = joined_directory(env)
    except Misconfigured:
        return None
    return read_machine(directory)


def rdma_choice(env: Mapping[str, str], *, is_encrypted: bool = False) -> str:
    """Whether this process may use RDMA: "auto" (the first device that is up, if any), "off", or a device's name.

    RDMA does not encrypt. So it is off with certificate files, and in an encrypted cluster unless WEFT_RDMA or
    WEFT_TRANSPORT asks for it. Raises `Misconfigured`.
    """
    choice = text_of(env, "WEFT_RDMA") or "auto"
    if not is_tls_set(env):
        if choice == "auto" and is_encrypted and text_of(env, "WEFT_TRANSPORT") != "rdma":
            return "off"
        return "auto" if choice == "on" else choice
    if choice not in ("auto", "off"):
        raise Misconfigured(
            f"WEFT_RDMA={choice} requires RDMA, which is unencrypted, and WEFT_TLS_CERT requires TLS; unset one of "
            "them",
            variable="WEFT_RDMA",
        )
    return "off"
