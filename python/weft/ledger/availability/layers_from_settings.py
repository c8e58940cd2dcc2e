"""Creates the availability layers from the settings."""

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

from weft.config import read_authorities
from weft.config.layers import CelestiaSettings, LayerSettings, MockSettings, QuorumSettings, ValidatorSettings
from weft.ledger.availability.archive import Archive, archive_of
from weft.ledger.availability.health_checks import PROBE_MS_MAX
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.layers import (
    CelestiaLayer,
    EmergencyLayer,
    HttpxHttp,
    MemoryLayer,
    QuorumLayer,
    RetryingLayer,
    ValidatorAddress,
    celestia_identity,
)
from weft.ledger.availability.layers.validator_keys import FirstKeys
from weft.ledger.journal.envelope import Publisher
from weft.ledger.publisher_key import PublisherKey
from weft.model.availability import Role
from weft.model.celestia_namespace import CHOSEN_BYTES
from weft.model.errors import InvalidField, NoLayer
from weft.model.signing_keys import PublicKey
from weft.model.url_redaction import redact
from weft.runtime.interfaces import Clock, Random

ARCHIVE: Final = "celestia"
"""The folder in the data directory for blobs that were put on the chain, because nodes delete them after some days. If
it belongs to another namespace, the archive is in a folder beside it, whose name ends with the chosen digits of the
namespace.
"""
ALL = "layers"
"""The name for all configured layers together."""


def open_layers(
    settings: LayerSettings, clock: Clock, random: Random, key: PublisherKey, directory: Path
) -> dict[Role, Layer]:
    """Create the configured layers, if any, without contacting them.

    A layer that needs an archive has it in `directory`, and so are the keys of validators.
    """
    layers: dict[Role, Layer] = {}
    if isinstance(settings.primary, MockSettings):
        layers[Role.PRIMARY] = MemoryLayer(clock, random, forgets=True)
    if settings in (LayerSettings(), LayerSettings(primary=MockSettings())):
        # No layer is behind a network, and an HTTP client takes time to load.
        return layers
    http = HttpxHttp(context=read_authorities(os.environ))
    if isinstance(settings.primary, CelestiaSettings):
        layers[Role.PRIMARY] = _celestia(settings.primary, http, clock, key, directory)
    if settings.secondary is not None:
        layers[Role.SECONDARY] = _quorum(settings.secondary, http, clock, key.public, FirstKeys(directory))
    if settings.emergency is not None:
        layers[Role.EMERGENCY] = EmergencyLayer(http, clock, settings.emergency.url, settings.emergency.token)
    return layers


async def check_layers(layers: Mapping[Role, Layer]) -> None:
    """Check the configuration as far as the layers answer. Raises `Misconfigured`, naming the variable."""
    for layer in layers.values():
        if isinstance(layer, QuorumLayer):
            await layer.check_members(PROBE_MS_MAX)


def choose_layers(layers: Mapping[Role, Layer], names: str) -> list[Layer]:
    """The layers with these names or roles. Raises `InvalidField` and `NoLayer`."""
    if not layers:
        raise NoLayer(
            "no data availability layer is configured, and the log is only in the journal; use `journal` as the source"
        )
    if names == ALL:
        return list(layers.values())
    known = {layer.name: layer for layer in layers.values()} | {role.value: layer for role, layer in layers.items()}
    wanted = [name.strip() for name in names.split(",")]
    if unknown := [name for name in wanted if name not in known]:
        raise InvalidField(
            f"from must be journal, {ALL} or some of {', '.join(sorted(known))}, not {unknown[0]!r}", field="from"
        )
    return [known[name] for name in wanted]


def _celestia(settings: CelestiaSettings, http: HttpxHttp, clock: Clock, key: PublisherKey, directory: Path) -> Layer:
    namespace = settings.namespace or key.namespace
    identity, chosen = celestia_identity(namespace), namespace[-CHOSEN_BYTES:].hex()
    layer = CelestiaLayer(
        http,
        clock,
        Archive(archive_of(identity, directory / ARCHIVE, chosen), layer="celestia"),
        Publisher(key),
        rpc_url=settings.rpc_url,
        namespace=namespace,
        token=settings.token,
        auth_header=settings.auth_header,
        timeout_ms=settings.timeout_ms,
        gas_price=settings.gas_price,
        network=settings.network,
    )
    return RetryingLayer(
        layer,
        clock,
        retry_count=settings.retry_count,
        retry_delay_ms=settings.retry_delay_ms,
        timeout_ms=settings.timeout_ms,
    )


def _quorum(
    settings: QuorumSettings, http: HttpxHttp, clock: Clock, publisher: PublicKey, first_keys: FirstKeys
) -> QuorumLayer:
    return QuorumLayer(
        http,
        clock,
        [_address(one, first_keys) for one in settings.validators],
        publisher,
        settings.token,
        threshold_percent=settings.threshold_percent,
        timeout_ms=settings.timeout_ms,
    )


def _address(settings: ValidatorSettings, first_keys: FirstKeys) -> ValidatorAddress:
    url = redact(settings.url)
    key = first_keys.find(url) if settings.public_key is None else PublicKey(settings.public_key)
    return ValidatorAddress(settings.url, key, partial(first_keys.keep, url))
