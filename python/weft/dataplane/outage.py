"""Repeats an operation while its lenders are unreachable and not known to be lost."""

import time
from collections.abc import Callable
from typing import Final

from weft._native import outage_age_s
from weft.model.errors import PageUnavailable, WeftError

__all__ = ["outage_age_s", "wait_out"]


_PAUSE_S: Final = 0.1


def wait_out[T](
    timeout_s: float, attempt: Callable[[], T], is_outage: Callable[[WeftError], bool] = lambda _: False
) -> T:
    """Repeat attempts during which a lender did not respond, or whose error `is_outage`, for up to `timeout_s`."""
    if not timeout_s:
        return attempt()
    ends_s = None
    while True:
        began_s = time.monotonic()
        try:
            return attempt()
        except WeftError as failure:
            age_s, now_s = outage_age_s(), time.monotonic()
            ends_s = ends_s or now_s + timeout_s
            may_pass = failure.temporary or isinstance(failure, PageUnavailable)
            was_cut_off = may_pass and age_s is not None and age_s <= now_s - began_s
            if now_s >= ends_s or not (was_cut_off or is_outage(failure)):
                raise
        time.sleep(_PAUSE_S)
