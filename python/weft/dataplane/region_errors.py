"""Adds the region's name, and a remedy, to errors of the native core, which knows regions only by their ids."""

from collections.abc import Callable
from functools import wraps
from typing import Any, Final, cast

from weft.model.errors import WeftError

_LENDER_DOWN: Final = (
    "`weft status` shows which machines are down; try again when the lender is back. If it will not return, start over "
    "with `weft region delete NAME`"
)
_REMEDIES: Final = {
    "extent_lost": (
        "Recover the remaining data with attach(salvage=True), or create the region again; replicas=2 prevents this"
    ),
    "grant_forged": "Use the same secret on all machines; quotes around WEFT_SECRET are part of it",
    "stale_generation": "Another program has taken over the region; detach(flush=False), then attach it again",
    "unreachable": _LENDER_DOWN,
    "timed_out": _LENDER_DOWN,
}


def naming_region[Method: Callable[..., Any]](method: Method) -> Method:
    """Make the errors of a method name the `region` of its object."""

    @wraps(method)
    def named(memory: Any, *given: Any, **options: Any) -> Any:
        try:
            return method(memory, *given, **options)
        except WeftError as error:
            name_region(error, memory.region)
            raise

    return cast("Method", named)


def name_region(error: BaseException, region: str) -> None:
    """Rewrite the message of one of Weft's errors, unless it names the region already."""
    if not isinstance(error, WeftError):
        return
    if f"region {region!r}" in error.message or f"region {region} " in error.message:
        return
    remedy = _REMEDIES.get(error.code)
    error.message = f"region {region!r}: {error.message}" + (f". {remedy}" if remedy else "")
    error.args = (error.message,)
    error.facts.setdefault("region", region)
