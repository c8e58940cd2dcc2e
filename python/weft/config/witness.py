"""The settings of a witness (a validator or the emergency server). It needs WEFT_TOKENS if others can reach it."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from weft.config.addresses import is_loopback
from weft.config.credentials import CREDENTIAL_LENGTH_MIN, read_tokens
from weft.config.reading import parse_path
from weft.model.errors import Misconfigured

_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,128}")


class WitnessSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a witness. Without tokens, only its own user and root may use it."""

    host: str
    port: int
    directory: Path
    tokens: tuple[str, ...]
    name: str


def read_witness_settings(
    env: Mapping[str, str], *, host: str, port: int, directory: str, name: str
) -> WitnessSettings:
    """Read and check the settings. Raises `Misconfigured`."""
    tokens = read_tokens(env)
    if not is_loopback(host) and not tokens:
        raise Misconfigured(
            f"{host} can be reached from other machines, and any program there could fill this disk; set WEFT_TOKENS "
            "first, or bind to 127.0.0.1",
            variable="WEFT_TOKENS",
        )
    if not is_loopback(host) and min(map(len, tokens)) < CREDENTIAL_LENGTH_MIN:
        raise Misconfigured(
            f"WEFT_TOKENS has a token of fewer than {CREDENTIAL_LENGTH_MIN} characters, so others on the network could "
            "guess it; generate one with `openssl rand -hex 32`, and set it here and in the coordinators' "
            "WEFT_QUORUM_TOKEN or WEFT_EMERGENCY_DA_TOKEN",
            variable="WEFT_TOKENS",
        )
    if not 0 <= port <= 65_535:
        raise Misconfigured(f"--port is not a port: {port}", variable="--port")
    if _NAME.fullmatch(name) is None:
        raise Misconfigured("--name must be 1 to 128 letters, digits, dots, dashes or underscores", variable="--name")
    return WitnessSettings(host=host, port=port, directory=parse_path(directory, "--data"), tokens=tokens, name=name)
