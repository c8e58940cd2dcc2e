"""Makes attachments work in forked children, such as workers of `multiprocessing` and torch's DataLoader.

The threads that serve the faults of a mapping do not survive a fork. For sealed regions, the child starts its own
threads and connections, at the same addresses, so it can read the parent's arrays, and shares the parent's lease
(`inherited_leases.py`). Memory that the parent may write is not available to the child: touching it ends the child with
a message that says so.

A child never uses its parent's connections: an endpoint refuses to work there (`rust/sys/src/fork.rs`), and requests
over HTTP get connections of their own (`http.py`).
"""

import logging
import os
import weakref
from typing import Protocol

from weft.model.errors import WeftError

_log = logging.getLogger(__name__)


class Inherited(Protocol):
    """An object that was open when the process forked."""

    def inherit(self) -> None:
        """Make it usable in the child, as far as possible."""


_open: "weakref.WeakSet[Inherited]" = weakref.WeakSet()


def remember(attachment: Inherited) -> None:
    """Register an object for children that are forked later."""
    _open.add(attachment)


def _inherit_all() -> None:
    for attachment in list(_open):
        try:
            attachment.inherit()
        except WeftError as error:
            _log.warning("%r cannot be used in the forked process %d: %s", attachment, os.getpid(), error)


os.register_at_fork(after_in_child=_inherit_all)
