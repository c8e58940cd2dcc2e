"""Plans a job without asking its cluster. Loading the client takes longer than all the rest of a job's start."""

import os
import socket
from typing import Final
from urllib.parse import urlsplit

from weft import config
from weft.jobs.sizes import Sizes, plan_sizes_alone, plan_sizes_for_unknown_pool

_PROBE_S: Final = 1.0


def plan_quickly(coordinator: str | None, local: str | None) -> tuple[str | None, Sizes] | None:
    """As `planning.plan`, for a job that has a disk and takes whatever its cluster offers. None if it must ask.

    Raises `Misconfigured` for the settings that a connection would refuse.
    """
    urls = config.with_known_coordinators(os.environ, config.coordinator_urls(os.environ, coordinator))
    config.clean_native_settings(os.environ)
    config.read_tls(os.environ)
    config.client_token(os.environ)
    if coordinator is not None or config.names_coordinator(os.environ):
        return ",".join(urls), plan_sizes_for_unknown_pool(local)
    return (None, plan_sizes_alone(local)) if len(urls) == 1 and _is_refused(urls[0]) else None


def _is_refused(url: str) -> bool:
    """Whether it is certain that no server listens there."""
    parts = urlsplit(url)
    try:
        socket.create_connection((parts.hostname, parts.port or 0), _PROBE_S).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False
