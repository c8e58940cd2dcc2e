"""The type of a route in the route table, and the errors that many routes have."""

from typing import Final

import msgspec

from weft.api.errors import Family
from weft.model import errors
from weft.model.constants import MIB
from weft.model.errors import WeftError

BODY_BYTES_MAX: Final = MIB
"""The largest body of a request. Control messages are small, and bulk data does not go over HTTP. A route that needs
more says so in its `body_bytes_max`."""
LONG_REQUEST_MS_MAX: Final = 600_000
"""How much longer than others a request may take that reads a whole log or list."""


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """One route. `body`, `query` and `reply` are types. Without a `reply`, the answer has no body or is not JSON.

    family           the API that it belongs to, if that is not Weft's own
    errors           the errors that are specific to this route; `outcomes` has all
    open_to_all      no token is needed
    body_bytes_max   the largest body, if more than a control message is allowed
    media            the media type of an answer that is not JSON
    part             the type of each event in a stream
    any_key          the path parameter may be any text
    cloud_only       the route exists only in the cloud profile, and otherwise refuses every request at once
    takes_ms         how much longer than other requests it may take
    reads            the type that the body is decoded as, if the handler decodes some of it later
    always_has_space  the route is not subject to the limit on concurrent requests
    may_write        a GET that can append to the log
    """

    operation: str
    method: str
    path: str
    summary: str
    family: Family = Family.WEFT
    status: int = 200
    body: type[msgspec.Struct] | None = None
    query: type | None = None
    reply: type | None = None
    errors: tuple[type[WeftError], ...] = ()
    open_to_all: bool = False
    body_bytes_max: int = BODY_BYTES_MAX
    media: str | None = None
    part: type | None = None
    any_key: bool = False
    cloud_only: bool = False
    takes_ms: int = 0
    reads: type | None = None
    always_has_space: bool = False
    may_write: bool = False

    @property
    def is_read_only(self) -> bool:
        """Whether a read-only token may call it."""
        return self.method == "GET" and not self.may_write

    @property
    def takes_slashes(self) -> bool:
        """Whether an escaped slash in the path belongs to a parameter: a key, or the name of a region or cache."""
        return self.any_key or self.path.startswith(("/regions/{name}", "/caches/{name}"))

    @property
    def outcomes(self) -> tuple[type[WeftError], ...]:
        """All errors that this route can answer with: its own, and the common ones.

        Any request may have an invalid id or path, any body may be malformed, too large or too slow, and any read may
        ask for a position that the log does not reach in time.
        """
        found = [*self.errors, errors.InvalidField]
        if self.body is not None:
            found += [errors.MalformedJson, errors.BodyTooLarge, errors.TimedOut]
            found += [errors.UnsupportedMedia] if self.family is Family.POOLS else []
        if self.method == "GET":
            found.append(errors.NotReached)
        if not self.open_to_all:
            found += [errors.MissingToken, errors.BadToken]
            found += [] if self.is_read_only else [errors.ReadOnlyToken]
        return tuple(dict.fromkeys(found))


WRITE_ERRORS: Final = (errors.Unavailable, errors.NoLayer, errors.NotAvailableYet)
NODE_ERRORS: Final = (errors.ClusterNotFound, errors.NodeNotFound)
REGION_ERRORS: Final = (errors.ClusterNotFound, errors.RegionNotFound)
