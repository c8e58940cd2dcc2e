"""The types of ASGI, the interface between an HTTP server and an application (https://asgi.readthedocs.io)."""

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

type Scope = MutableMapping[str, Any]
"""A request: its method, path and headers."""
type Message = MutableMapping[str, Any]
"""A part of its body or of the answer."""
type Receive = Callable[[], Awaitable[Message]]
type Send = Callable[[Message], Awaitable[None]]
type ASGIApp = Callable[[Scope, Receive, Send], Awaitable[None]]

IS_OWN_USER = "weft.is_own_user"
"""In a scope's state, a function that tells whether the client is the server's user or root, on the same machine."""
HEAD_BYTES = "weft.head_bytes"
"""In a scope's state, the size of the request's head, unless that is small."""
