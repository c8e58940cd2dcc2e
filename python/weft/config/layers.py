"""The settings of the availability layers, which keep copies of the log: the storage API's variables.

    USE_MOCK_DA                    true: keep copies in memory, for development; DA_* variables are then not needed
    DA_RPC_URL                     a Celestia node's JSON-RPC
    DA_NAMESPACE                   58 hex digits: 38 zeros and 20 of your own; all zeros: derive it from the secret
    DA_AUTH_TOKEN                  the node's token; required on mainnet
    DA_NETWORK                     mainnet, mocha or local (the default)
    DA_TIMEOUT_MS, DA_RETRY_COUNT, DA_RETRY_DELAY_MS
    WEFT_DA_AUTH_HEADER            the header for the token, if a provider uses another one than Authorization
    WEFT_DA_GAS_PRICE              the price per unit of gas, in utia; without it the node decides
    ENABLE_FALLBACK                true: use the following layers if the primary fails
    FALLBACK_DA_TYPE               none, quorum, emergency, or quorum,emergency
    QUORUM_VALIDATORS              host:port or URL, each with an optional #PUBLIC_KEY, separated by commas
    QUORUM_THRESHOLD               the percentage of validators that must sign
    QUORUM_SIGNATURE_TIMEOUT_MS    how long signatures are collected
    WEFT_QUORUM_TOKEN              the bearer token for the validators
    EMERGENCY_DA_URL               the emergency server
    WEFT_EMERGENCY_DA_TOKEN        the bearer token for the emergency server

If none of them is set, there is no layer, and answers wait only for the journal.
"""

import math
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

import msgspec

from weft.config.addresses import is_loopback, is_web_url
from weft.config.credentials import split_tokens
from weft.config.reading import text_of
from weft.config.values import count_of, is_set
from weft.model.celestia_namespace import NO_NAMESPACE, Namespace, parse_namespace
from weft.model.errors import InvalidField, Misconfigured

NETWORKS: Final = ("mainnet", "mocha", "local")
DA_TIMEOUT_MS: Final = 30_000
DA_RETRY_COUNT: Final = 3
DA_RETRY_DELAY_MS: Final = 1_000
QUORUM_THRESHOLD: Final = 67
QUORUM_SIGNATURE_TIMEOUT_MS: Final = 5_000
QUORUM_VALIDATORS_MAX: Final = 64
"""Each validator costs a connection, and a signature per blob. Real quorums have about a dozen."""
PUBLIC_KEY_BYTES: Final = 32
_CELESTIA: Final = ("DA_RPC_URL", "DA_NAMESPACE")


class MockSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a layer in memory, the storage API's mock."""


class CelestiaSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings for a Celestia node.

    `namespace` None means to derive it from the cluster's secret. `gas_price` None leaves the price to the node.
    """

    rpc_url: str
    namespace: Namespace | None
    token: str | None
    network: str
    timeout_ms: int = DA_TIMEOUT_MS
    retry_count: int = DA_RETRY_COUNT
    retry_delay_ms: int = DA_RETRY_DELAY_MS
    auth_header: str = "Authorization"
    gas_price: float | None = None


class ValidatorSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A validator's URL and public key. Without a key, the first answer's key is used."""

    url: str
    public_key: bytes | None

    @property
    def can_be_impersonated(self) -> bool:
        """Whether another machine could answer first, and then sign in its place."""
        return self.public_key is None and not is_loopback(urlsplit(self.url).hostname or "")


class QuorumSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The validators, and the percentage that must sign in time."""

    validators: tuple[ValidatorSettings, ...]
    threshold_percent: int = QUORUM_THRESHOLD
    timeout_ms: int = QUORUM_SIGNATURE_TIMEOUT_MS
    token: str | None = None


class EmergencySettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings for the emergency server."""

    url: str
    token: str | None = None


class LayerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of all layers, in the order in which they are tried. None means no such layer."""

    primary: MockSettings | CelestiaSettings | None = None
    secondary: QuorumSettings | None = None
    emergency: EmergencySettings | None = None


def read_layer_settings(env: Mapping[str, str]) -> LayerSettings:
    """Read the settings of the layers. Raises `Misconfigured`."""
    primary = MockSettings() if is_set(env, "USE_MOCK_DA") else _celestia(env)
    kinds = _fallback_kinds(env)
    if kinds and primary is None:
        raise Misconfigured(
            "ENABLE_FALLBACK is true, but there is no primary layer; set DA_RPC_URL and DA_NAMESPACE, or "
            "USE_MOCK_DA=true",
            variable="ENABLE_FALLBACK",
        )
    return LayerSettings(
        primary=primary,
        secondary=_quorum(env) if "quorum" in kinds else None,
        emergency=_emergency(env) if "emergency" in kinds else None,
    )


def _celestia(env: Mapping[str, str]) -> CelestiaSettings | None:
    given = {name: text_of(env, name) for name in _CELESTIA}
    token = _token(env, "DA_AUTH_TOKEN")
    if not any(given.values()) and token is None:
        return None
    for name, text in given.items():
        if not text:
            raise Misconfigured(
                f"{name} is missing, but other DA_ variables are set; set it, or USE_MOCK_DA=true", variable=name
            )
    network = text_of(env, "DA_NETWORK") or "local"
    if network not in NETWORKS:
        raise Misconfigured(f"DA_NETWORK must be one of {', '.join(NETWORKS)}, not {network!r}", variable="DA_NETWORK")
    if network == "mainnet" and token is None:
        raise Misconfigured("DA_AUTH_TOKEN is missing, and mainnet refuses writes without it", variable="DA_AUTH_TOKEN")
    try:
        is_chosen = given["DA_NAMESPACE"] != NO_NAMESPACE
        namespace = parse_namespace(given["DA_NAMESPACE"], "DA_NAMESPACE") if is_chosen else None
    except InvalidField as error:
        raise Misconfigured(error.message, variable="DA_NAMESPACE") from error
    header = text_of(env, "WEFT_DA_AUTH_HEADER") or "Authorization"
    if not header.isascii() or not header.replace("-", "").isalnum():
        raise Misconfigured(
            f"WEFT_DA_AUTH_HEADER must be a header name, not {header!r}", variable="WEFT_DA_AUTH_HEADER"
        )
    return CelestiaSettings(
        rpc_url=_url(given["DA_RPC_URL"], "DA_RPC_URL"),
        namespace=namespace,
        token=token,
        network=network,
        timeout_ms=count_of(env, "DA_TIMEOUT_MS", DA_TIMEOUT_MS),
        retry_count=count_of(env, "DA_RETRY_COUNT", DA_RETRY_COUNT, lowest=0),
        retry_delay_ms=count_of(env, "DA_RETRY_DELAY_MS", DA_RETRY_DELAY_MS),
        auth_header=header,
        gas_price=_price(env, "WEFT_DA_GAS_PRICE"),
    )


def _fallback_kinds(env: Mapping[str, str]) -> frozenset[str]:
    text = text_of(env, "FALLBACK_DA_TYPE") or "none"
    kinds = [kind.strip() for kind in text.split(",")]
    known = {"quorum", "emergency"}
    if kinds != ["none"] and (not set(kinds) <= known or len(set(kinds)) < len(kinds)):
        raise Misconfigured(
            f"FALLBACK_DA_TYPE must be none, quorum, emergency or quorum,emergency, not {text!r}",
            variable="FALLBACK_DA_TYPE",
        )
    if not is_set(env, "ENABLE_FALLBACK"):
        return frozenset()
    if kinds == ["none"]:
        raise Misconfigured(
            "ENABLE_FALLBACK is true, but FALLBACK_DA_TYPE names no fallback layer; set it to quorum, emergency "
            "or quorum,emergency",
            variable="FALLBACK_DA_TYPE",
        )
    return frozenset(kinds)


def _quorum(env: Mapping[str, str]) -> QuorumSettings:
    variable = "QUORUM_VALIDATORS"
    entries = [entry.strip() for entry in text_of(env, variable).split(",") if entry.strip()]
    if not entries:
        raise Misconfigured(f"{variable} is missing, and FALLBACK_DA_TYPE names quorum", variable=variable)
    if len(entries) > QUORUM_VALIDATORS_MAX:
        raise Misconfigured(f"{variable} lists more than {QUORUM_VALIDATORS_MAX} validators", variable=variable)
    validators = tuple(_validator(entry, variable) for entry in entries)
    keys = [validator.public_key for validator in validators if validator.public_key is not None]
    if len({validator.url.lower() for validator in validators}) < len(validators) or len(set(keys)) < len(keys):
        raise Misconfigured(f"{variable} lists a validator twice", variable=variable)
    return QuorumSettings(
        validators=validators,
        threshold_percent=count_of(env, "QUORUM_THRESHOLD", QUORUM_THRESHOLD, highest=100),
        timeout_ms=count_of(env, "QUORUM_SIGNATURE_TIMEOUT_MS", QUORUM_SIGNATURE_TIMEOUT_MS),
        token=_token(env, "WEFT_QUORUM_TOKEN"),
    )


def _validator(entry: str, variable: str) -> ValidatorSettings:
    address, _, digits = entry.partition("#")
    url = _url(address if "://" in address else f"http://{address}", variable)
    if not digits:
        return ValidatorSettings(url=url, public_key=None)
    try:
        key = bytes.fromhex(digits)
    except ValueError:
        key = b""
    if len(key) != PUBLIC_KEY_BYTES:
        raise Misconfigured(
            f"{variable} gives {url} a key that is not {2 * PUBLIC_KEY_BYTES} hex digits", variable=variable
        )
    return ValidatorSettings(url=url, public_key=key)


def _emergency(env: Mapping[str, str]) -> EmergencySettings:
    url = text_of(env, "EMERGENCY_DA_URL")
    if not url:
        raise Misconfigured(
            "EMERGENCY_DA_URL is missing, and FALLBACK_DA_TYPE names emergency", variable="EMERGENCY_DA_URL"
        )
    return EmergencySettings(url=_url(url, "EMERGENCY_DA_URL"), token=_token(env, "WEFT_EMERGENCY_DA_TOKEN"))


def _url(text: str, variable: str) -> str:
    # The message repeats the text only if it cannot contain a password.
    if not set(text).isdisjoint("?#@"):
        raise Misconfigured(
            f"{variable} must be an http:// or https:// address without a login, and without the characters ? # @",
            variable=variable,
        )
    if not is_web_url(text):
        raise Misconfigured(f"{variable} is not an http:// or https:// address: {text!r}", variable=variable)
    return text.rstrip("/")


def _token(env: Mapping[str, str], variable: str) -> str | None:
    tokens = split_tokens(text_of(env, variable), variable)
    if len(tokens) > 1:
        raise Misconfigured(f"{variable} must be one token, not {len(tokens)}", variable=variable)
    return tokens[0] if tokens else None


def _price(env: Mapping[str, str], variable: str) -> float | None:
    text = text_of(env, variable)
    if not text:
        return None
    try:
        price = float(text)
    except ValueError:
        price = -1.0
    if not math.isfinite(price) or price <= 0:
        raise Misconfigured(f"{variable} must be a price above zero, not {text!r}", variable=variable)
    return price
