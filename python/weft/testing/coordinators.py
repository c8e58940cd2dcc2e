"""Makes a coordinator from a flat list of settings."""

from dataclasses import fields
from typing import Any

from weft.coordinator.app import Coordinator
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.committee.receipt_signing import CommitteePorts
from weft.coordinator.options import LogStorage, Options
from weft.ledger.journal import Journal
from weft.model.keyring import Keyring
from weft.runtime.interfaces import Clock, Random
from weft.runtime.telemetry import Log


def make_coordinator(
    journal: Journal,
    clock: Clock,
    random: Random,
    log: Log,
    *,
    secret: bytes | ClusterKeys,
    committee: CommitteePorts | None = None,
    **settings: Any,
) -> Coordinator:
    """`settings` are fields of `LogStorage` and of `Options`."""
    stored = {field.name: settings.pop(field.name) for field in fields(LogStorage) if field.name in settings}
    keys = secret if isinstance(secret, ClusterKeys) else ClusterKeys(Keyring((secret,)))
    storage = LogStorage(journal=journal, **stored)
    return Coordinator(storage, Options(**settings), keys, clock, random, log, committee=committee)
