"""Errors about objects and the disks that store them."""

from weft.model.errors.tree import Conflict, Failed, NotFound


class ObjectNotFound(NotFound, code="OBJECT_NOT_FOUND"):
    """No object with that hash is registered, or this node has no copy of it. Facts: hash."""


class ObjectConflict(Conflict, code="OBJECT_CONFLICT"):
    """An object with that hash is registered with a different size. Facts: hash, size_bytes, registered_bytes."""


class ObjectReplaced(Conflict, code="OBJECT_REPLACED"):
    """Another program has replaced, created or removed the named object since it was read. Facts: name."""


class ObjectBeingDeleted(Conflict, code="OBJECT_BEING_DELETED", temporary=True):
    """The object was deleted, and some nodes still have to delete their copies. Facts: hash, nodes."""


class ObjectUnavailable(Failed, code="OBJECT_UNAVAILABLE", temporary=True):
    """No copy of the object could be read. Facts: hash, reasons, one for each node that was asked."""


class ObjectNotStored(Failed, code="OBJECT_NOT_STORED", temporary=True):
    """Too few nodes have stored the object for the write to succeed. Facts: hash, nodes, reasons."""


class ObjectCorrupt(Failed, code="OBJECT_CORRUPT"):
    """The bytes do not match the object's hash. Facts: hash."""


class StoreFull(Failed, code="STORE_FULL"):
    """The disk or the object store is full. Facts: path, wanted_bytes, free_bytes."""


class StoreFailed(Failed, code="STORE_FAILED"):
    """The disk could not be written or read. Facts: path, reason."""


class StoreUnreadable(StoreFailed, code="STORE_UNREADABLE", temporary=True):
    """A node cannot read an object replica, for example for lack of file descriptors, memory or permissions.

    The replica is kept, since it may still be intact. Facts: path, reason.
    """
