"""The route table. The app, the OpenAPI document, the clients and the contract tests are all derived from it.

A route has the types of its request and answer, and its errors. `operation` is the name of its handler. The OpenAPI
document lists the routes in the order of this table.
"""

from typing import Final

from weft.api.array_rows import ARRAY_ROWS
from weft.api.arrays import ARRAYS
from weft.api.attributes import ATTRIBUTES
from weft.api.caches import CACHES
from weft.api.chain import CHAIN
from weft.api.cluster import CLUSTER
from weft.api.coordinators import COORDINATORS
from weft.api.endpoints import ENDPOINTS
from weft.api.engine_nodes import ENGINE_NODES
from weft.api.events import EVENTS
from weft.api.heartbeat import HEARTBEAT
from weft.api.items import ITEMS
from weft.api.ledger import LEDGER
from weft.api.names import NAMES
from weft.api.nodes import NODES
from weft.api.objects import OBJECTS
from weft.api.overview import OVERVIEW
from weft.api.placement import PLACEMENT
from weft.api.quotas import QUOTAS
from weft.api.ranges import RANGES
from weft.api.receipts import RECEIPTS
from weft.api.regions import REGIONS
from weft.api.route import Route
from weft.api.secret import SECRET
from weft.api.state import STATE

__all__ = ["PATH_HEADER", "ROUTES", "Route"]

PATH_HEADER: Final = "weft-path"
"""Repeats a request's path if names in it have slashes: proxies may change %2F to a slash in the path itself."""

ROUTES: Final[tuple[Route, ...]] = (
    *CLUSTER,
    *NODES,
    *ENDPOINTS,
    *HEARTBEAT,
    *RANGES,
    *REGIONS,
    *ARRAYS,
    *ARRAY_ROWS,
    *ATTRIBUTES,
    *ITEMS,
    *ENGINE_NODES,
    *PLACEMENT,
    *OBJECTS,
    *NAMES,
    *CACHES,
    *QUOTAS,
    *LEDGER,
    *EVENTS,
    *OVERVIEW,
    *STATE,
    *COORDINATORS,
    *CHAIN,
    *SECRET,
    *RECEIPTS,
)
