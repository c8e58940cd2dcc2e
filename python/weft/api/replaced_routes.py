"""The routes of orchestratord that Weft does not serve, and what to use instead (`docs/reference/originals.md`)."""

import re
from typing import Final

_NO_MANAGEMENT: Final = "Weft does not start engines or download models; it has no replacement"
_REPLACEMENTS: Final = {
    "tasks": "Weft does not proxy inference; select an engine with POST /v2/placements, and call it directly",
    "tasks/[^/]+/events": "Weft does not proxy inference; use the streaming API of the engine that was selected",
    "tasks/[^/]+/cancel": "use DELETE /v2/placements/{id}",
    "sessions/[^/]+": "use the `session` field of POST /v2/placements",
    "pools/[^/]+/health|meta/capabilities": "use GET /engines, or GET /v2/nodes in the cloud profile",
    "pools/[^/]+/drain": "use POST /nodes/{id}/drain, which drains a whole node",
    "workers/register": "register the engine with a service discovery file",
    "artifacts(/[^/]+)?": "store files as objects, with `weft put` and `weft get`",
    "pools/[^/]+/(reload|purge)|catalog/models(/.+)?": _NO_MANAGEMENT,
}


def replacement_for(path: str) -> str | None:
    """Return what replaces the route, or None if orchestratord has no such route either."""
    return next((advice for paths, advice in _REPLACEMENTS.items() if re.fullmatch(f"/v2/({paths})", path)), None)
