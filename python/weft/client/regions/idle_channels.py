"""The channels that a session's links borrow, so that a small operation needs no new connection."""

import os
import weakref
from collections import deque
from typing import Final

from weft.client.connection.session import Session
from weft.dataplane import ArrayChannel

_CHANNELS_MAX: Final = 4
"""Each keeps connections to the lenders that it has used last."""

_by_session: Final[weakref.WeakKeyDictionary[Session, deque[ArrayChannel]]] = weakref.WeakKeyDictionary()
os.register_at_fork(after_in_child=_by_session.clear)


def idle_channels(session: Session) -> deque[ArrayChannel]:
    """The channels that no thread uses now."""
    return _by_session.setdefault(session, deque(maxlen=_CHANNELS_MAX))


def close_idle_channels(session: Session) -> None:
    """Close their connections."""
    _by_session.pop(session, None)
