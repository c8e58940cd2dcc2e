"""The base classes of all errors."""

# ruff: noqa: N818 — errors name the situation, and the situation is not called "error".

from typing import Any, ClassVar

from weft.model.shortening import shortened


class WeftError(Exception):
    """The base class of all Weft errors. `facts` holds the values in the message, by name.

    Each class has a stable `code` for programs, and a `temporary` flag: if it is set, a retry may succeed.
    """

    code: ClassVar[str] = "error"
    temporary: ClassVar[bool] = False

    def __init_subclass__(cls, *, code: str | None = None, temporary: bool | None = None) -> None:
        super().__init_subclass__()
        if code is not None:
            cls.code = code
        if temporary is not None:
            cls.temporary = temporary

    def __init__(self, message: str, /, **facts: Any) -> None:
        self.message = shortened(message)
        self.facts: dict[str, Any] = {
            name: shortened(fact) if isinstance(fact, str) else fact for name, fact in facts.items()
        }
        super().__init__(self.message)

    def __getattr__(self, name: str) -> Any:
        """Facts read as fields: `error.region`, `error.wanted_bytes`."""
        try:
            return self.__dict__["facts"][name]
        except KeyError:
            raise AttributeError(f"{type(self).__name__} has no fact called {name!r}") from None

    def __reduce__(self) -> tuple[Any, ...]:
        return (_rebuild, (type(self), self.message, self.facts))


class Rejected(WeftError, code="rejected"):
    """The request was rejected as invalid, unauthorized or impossible in the current state. Retrying does not help."""


class Failed(WeftError, code="failed"):
    """A machine or disk failed, or the request timed out. The request itself was valid."""


class Broken(WeftError, code="broken"):
    """An invariant was violated, and the process should exit."""


class NotFound(Rejected, code="NOT_FOUND"):
    """The resource does not exist."""


class Conflict(Rejected, code="CONFLICT"):
    """The request conflicts with the current state."""


class Gone(Rejected, code="GONE"):
    """The resource is permanently gone."""


class Invalid(Rejected, code="INVALID"):
    """The request is malformed, or contains an invalid value."""


class Unauthorized(Rejected, code="UNAUTHORIZED"):
    """The request has no valid token."""


class RefusedByPeer(Rejected, code="refused"):
    """A peer understood the request and rejected it."""


def _rebuild(kind: type[WeftError], message: str, facts: dict[str, Any]) -> WeftError:
    """Unpickle an error. The default protocol would drop the facts, because they are keyword arguments."""
    return kind(message, **facts)
