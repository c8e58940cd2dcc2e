"""A machine as the operator sees it: one key, with nodes and coordinators as its roles."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from weft import config
from weft.api.secret import Holder


@dataclass(frozen=True)
class Machine:
    """All that has presented one key. It has several nodes after a rename, with a spare lender, or if it was cloned."""

    roles: list[Holder]

    @property
    def nodes(self) -> list[Holder]:
        """Its nodes, also those of earlier names."""
        return [one for one in self.roles if one.kind != "coordinator"]

    @property
    def coordinators(self) -> list[Holder]:
        """Its coordinator. A data directory has at most one, so others are on clones."""
        return [one for one in self.roles if one.kind == "coordinator"]

    @property
    def removed(self) -> list[Holder]:
        """The roles that an operator has removed."""
        return [one for one in self.roles if one.status == "removed"]

    @property
    def spares(self) -> list[Holder]:
        """The removed nodes that were added to the host of an older node that stays. The machine was not meant."""
        kept_ms = [one.since_ms for one in self.nodes if one.status != "removed" and one.since_ms is not None]
        return [one for one in self.removed if one.shares_host and any(at <= (one.since_ms or 0) for at in kept_ms)]

    @property
    def is_removed(self) -> bool:
        """Whether the whole machine is removed. In a log of 0.4, only its node is."""
        return bool(self.removed) and all(one.status == "removed" for one in self.nodes)


def machines_of(holders: Iterable[Holder]) -> dict[str, Machine]:
    """The machines by key."""
    roles = defaultdict[str, list[Holder]](list)
    for one in holders:
        if one.key is not None:
            roles[one.key].append(one)
    return {key: Machine(found) for key, found in roles.items()}


def host_of(holder: Holder) -> str:
    """The hostname that a running process reports."""
    return "" if holder.report is None else holder.report.actor.rpartition("@")[2]


def is_same_host(one: Holder, other: Holder) -> bool:
    """Whether two running processes report the same hostname, and no different addresses."""
    addresses = {address for address in (one.address, other.address) if address and not config.is_loopback(address)}
    return host_of(one) == host_of(other) and len(addresses) <= 1


def title(holder: Holder) -> str:
    """A role's kind and name."""
    return f"{holder.kind} {holder.name}"
