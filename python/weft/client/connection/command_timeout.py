"""How long a command waits for the coordinator."""

import os

from weft import config

# Long enough for a coordinator that is just starting, and short enough for a person who waits.
TIMEOUT_S = 2.0
_FAILOVER_S = 15.0


def timeout_for(coordinator: str | None) -> float:
    """How long a command waits for the coordinator. Where there are several, it waits for a failover."""
    known = config.with_known_coordinators(os.environ, config.coordinator_urls(os.environ, coordinator))
    return _FAILOVER_S if len(known) > 1 else TIMEOUT_S
