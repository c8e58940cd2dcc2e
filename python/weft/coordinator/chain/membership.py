"""A member's settings. The chain file gives its address, so it needs no variable but WEFT_CHAIN."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from weft import config
from weft.config.chain import find_chain, host_and_port
from weft.config.chain_membership import enter_chain
from weft.config.coordinator import listen_address
from weft.config.reading import parse_path
from weft.model.chain import Chain, ChainMember
from weft.model.errors import Misconfigured


class Membership(NamedTuple):
    """A chain, and this machine in it."""

    chain: Chain
    own: ChainMember

    def complete(self, flags: Mapping[str, Any], env: Mapping[str, str]) -> dict[str, Any]:
        """The arguments of `read_coordinator_settings`. Where it listens may differ, as behind a forwarded port."""
        host, port = host_and_port(self.own)
        given_host, given_port = listen_address(env)
        advertised = flags["advertise"] or config.text_of(env, "WEFT_ADVERTISE")
        if advertised and config.parse_web_address(advertised, "WEFT_ADVERTISE") != self.own.address:
            raise Misconfigured(
                f"the chain file gives this member the address {self.own.address}; unset WEFT_ADVERTISE",
                variable="WEFT_ADVERTISE",
            )
        return {
            "host": flags["host"] or given_host or (host if config.is_loopback(host) else config.every_address()),
            "port": flags["port"] or given_port or port,
            "journal": "sqlite",
            "advertise": self.own.address,
        }


def find_membership(env: Mapping[str, str], data_dir: str | None, journal: str | None) -> Membership | None:
    """None without a chain. `data_dir` and `journal` are flags. Raises `Misconfigured`."""
    directory = parse_path(data_dir, "--data-dir") if data_dir else config.data_directory(env)
    if (chain := find_chain(env, directory)) is None:
        return None
    if (journal or config.text_of(env, "WEFT_JOURNAL") or "sqlite") != "sqlite":
        raise Misconfigured(
            f"the coordinator of {directory} is a member of a chain, which replaces the journal; unset WEFT_JOURNAL",
            variable="WEFT_JOURNAL",
        )
    if config.text_of(env, "WEFT_ACK") == "available":
        raise Misconfigured(
            "a chain acknowledges a write when it commits, and copies it to the layers afterwards; unset WEFT_ACK",
            variable="WEFT_ACK",
        )
    return Membership(chain, enter_chain(chain, env, directory))
