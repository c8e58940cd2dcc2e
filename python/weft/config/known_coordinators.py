"""The coordinators that this machine has learned of, so that a new process finds one if the configured one is down.

`coordinators.json` in the data directory maps each configured URL to the URLs of all coordinators of its cluster. It is
a cache: if it cannot be read or written, only the configured addresses are used. The library for C reads it too.
A coordinator keeps its own list there, under the cluster id.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from weft.config.addresses import is_base_url
from weft.config.credentials import joined_directory
from weft.config.machine import SETTINGS_BYTES_MAX, replace_private_file
from weft.model.decoding import decode_json
from weft.model.errors import Misconfigured
from weft.model.url_redaction import redact
from weft.runtime.bounded_files import read_regular

_FILE: Final = "coordinators.json"
_CLUSTERS_MAX: Final = 16


def known_coordinators(env: Mapping[str, str], url: str) -> tuple[str, ...]:
    """The coordinators that were last learned through this configured URL."""
    return tuple(filter(is_base_url, _read(env).get(redact(url), ())))


def with_known_coordinators(env: Mapping[str, str], configured: Sequence[str]) -> tuple[str, ...]:
    """The configured URLs, followed by the others that were learned through them."""
    return tuple(dict.fromkeys([*configured, *known_coordinators(env, configured[0])]))


def store_coordinators(env: Mapping[str, str], url: str, coordinators: Sequence[str]) -> None:
    """Replace them. Under `sudo`, another user's directory is left alone."""
    with suppress(Misconfigured, OSError):
        directory, known = joined_directory(env), _read(env)
        if known.pop(redact(url), []) == list(coordinators):
            return
        if next(path for path in (directory, *directory.parents) if path.exists()).stat().st_uid == os.geteuid():
            entries = [*known.items(), (redact(url), list(coordinators))][-_CLUSTERS_MAX:]
            replace_private_file(directory / _FILE, msgspec.json.encode(dict(entries)) + b"\n")


def _read(env: Mapping[str, str]) -> dict[str, list[str]]:
    with suppress(Misconfigured, OSError, ValueError):
        return decode_json(read_regular(joined_directory(env) / _FILE, SETTINGS_BYTES_MAX), dict[str, list[str]])
    return {}
