"""The settings of a shell, for processes that run in another directory: in the background, or as a service."""

import os
from collections.abc import Mapping
from typing import Final

from weft.config.reading import path_of, text_of

_BEGINNINGS: Final = (
    "COORDINATOR_HOST",
    "COORDINATOR_PORT",
    "DA_",
    "EMERGENCY_DA_",
    "ENABLE_FALLBACK",
    "FALLBACK_DA_",
    "HEARTBEAT_INTERVAL_SECS",
    "LLORCH_API_",
    "ORCHD_",
    "ORCHESTRATORD_",
    "POOL_MANAGERD_",
    "QUORUM_",
    "RECONCILE_",
    "SSL_CERT_",
    "USE_MOCK_DA",
    "WATCH_INTERVAL_MS",
    "WEFT_",
)
"""How the names of all variables in docs/reference/variables.md begin."""
_PATHS: Final = (
    "LLORCH_API_TOKEN_FILE",
    "ORCHD_RUNTIME_DIR",
    "POOL_MANAGERD_RUNTIME_DIR",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "WEFT_CHAIN",
    "WEFT_DATA_DIR",
    "WEFT_SECRET_FILE",
    "WEFT_TLS_CA",
    "WEFT_TLS_CERT",
    "WEFT_TLS_KEY",
)


def with_whole_paths(env: Mapping[str, str]) -> dict[str, str]:
    """The same variables, with paths that are right in every directory. Raises `Misconfigured`."""
    paths = {name: path for name in _PATHS if (path := path_of(env, name)) is not None}
    return {**env, **{name: os.path.abspath(path) for name, path in paths.items()}}  # noqa: PTH100 - keeps links.


def settings_of(env: Mapping[str, str]) -> dict[str, str]:
    """Only the variables that Weft reads and that are set, in their clean form. Raises `Misconfigured`."""
    whole = with_whole_paths(env)
    named = [name for name in sorted(whole) if name.startswith(_BEGINNINGS)]
    # Quotes belong to the secret, on every machine.
    texts = {name: text_of(whole, name, with_quotes=name == "WEFT_SECRET") for name in named}
    return {name: text for name, text in texts.items() if text}
