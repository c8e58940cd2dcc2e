"""The connection to NATS servers: parses logins, notices dead servers quickly, and keeps the servers' reasons for
refusals.

With its default settings, nats-py takes six minutes to notice a server that lost power, because the connection is
neither closed nor refused. So this client pings every second, and is replaced when it cannot reconnect to any server.

When a server refuses the login or a permission, nats-py only calls its error callback and keeps trying, and the caller
gets a timeout. So the refusal is stored and included in error messages.
"""

import asyncio
import ssl
from collections.abc import Sequence
from typing import Final, NamedTuple
from urllib.parse import unquote

from nats.aio.client import Client
from nats.errors import Error as NatsError
from nats.errors import SecureConnWantedError

from weft.model.constants import CONNECT_MS_MAX, REQUEST_MS_MAX
from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalLocation

_VERSION_MIN: Final = (2, 12)
"""Older servers answer a multi-message request with one message, and were not tested."""
PAUSE_S: Final = 0.05
"""Pause between attempts while servers are unavailable, elect a leader, or catch up."""
_PING_S: Final = 1.0
_PINGS_UNANSWERED_MAX: Final = 2
"""With a ping every second, a dead server is noticed after three seconds; a busy one answers in time."""
_CLOSING: Final[set["asyncio.Task[None]"]] = set()
"""Tasks that close replaced clients. The event loop itself holds only weak references to tasks."""


class LoginRefusedError(NatsError):
    """Every server refuses the user, the password or the token."""


class UntrustedServerError(LoginRefusedError):
    """The URL asks for TLS, and the server has none, or a certificate that does not verify."""


class NatsClient(Client):
    """A client that remembers refusals."""

    def __init__(self, server_count: int) -> None:
        super().__init__()
        self.is_untrusted = False
        self.login_refused = asyncio.Event()
        self._server_count = server_count
        self._refusal, self._refused_s = "", 0.0
        self._refused_logins = 0

    @property
    def refusal(self) -> str:
        """The last refusal in the server's words; empty if it is older than the duration of a request."""
        is_recent = asyncio.get_running_loop().time() - self._refused_s < REQUEST_MS_MAX / 1_000
        return self._refusal if is_recent else ""

    async def on_error(self, error: Exception) -> None:
        """Record an error that does not belong to a call."""
        text = str(error).lower()
        is_login = "authorization violation" in text or "authentication" in text
        self.is_untrusted = isinstance(error, ssl.CertificateError | SecureConnWantedError)
        is_login = is_login or self.is_untrusted
        if is_login or "permissions violation" in text:
            self._refusal, self._refused_s = str(error), asyncio.get_running_loop().time()
        if is_login:
            self._refused_logins += 1
            if self._refused_logins >= self._server_count:
                self.login_refused.set()


class Login(NamedTuple):
    """The login for a server. A name without a password is a token."""

    user: str | None = None
    password: str | None = None
    token: str | None = None


def split_login(address: str) -> tuple[str, Login]:
    """Split an address into the address without login, and the decoded login."""
    scheme, _, rest = address.partition("://")
    written, at, host = rest.rpartition("@")
    if not at:
        return address, Login()
    user, colon, password = written.partition(":")
    login = Login(unquote(user), unquote(password)) if colon else Login(token=unquote(user))
    return f"{scheme}://{host}", login


async def connect(servers: Sequence[str], within_ms: int) -> NatsClient:
    """Try the servers in order. Raises `LoginRefusedError`, `TimeoutError` and the errors of nats-py."""
    client = NatsClient(len(servers))
    addresses, logins = zip(*map(split_login, servers), strict=True)
    connecting = asyncio.ensure_future(
        client.connect(
            list(addresses),
            name="weft",
            dont_randomize=True,
            connect_timeout=CONNECT_MS_MAX // 1_000,
            reconnect_time_wait=PAUSE_S,  # type: ignore[arg-type]  # seconds, and any number of them.
            max_reconnect_attempts=-1,
            ping_interval=_PING_S,  # type: ignore[arg-type]  # the same.
            max_outstanding_pings=_PINGS_UNANSWERED_MAX,
            error_cb=client.on_error,
            **logins[0]._asdict(),
        )
    )
    refused = asyncio.ensure_future(client.login_refused.wait())
    try:
        await asyncio.wait({connecting, refused}, timeout=within_ms / 1_000, return_when=asyncio.FIRST_COMPLETED)
    finally:
        refused.cancel()
        if not connecting.done():
            # Not awaited, because during a server's refusal the client may ignore the cancellation until its next
            # attempt.
            client.options["allow_reconnect"] = False
            connecting.cancel()
            close_in_background(client, connecting)
    if not connecting.done():
        refusal = UntrustedServerError if client.is_untrusted else LoginRefusedError
        raise refusal(client.refusal) if client.login_refused.is_set() else TimeoutError
    await connecting
    return client


def close_in_background(client: Client, connecting: "asyncio.Task[None] | None" = None) -> None:
    """Close a client without waiting for a server that may never answer."""
    closing = asyncio.ensure_future(_close(client, connecting))
    _CLOSING.add(closing)
    closing.add_done_callback(_CLOSING.discard)


async def _close(client: Client, connecting: "asyncio.Task[None] | None") -> None:
    """Close everything that a replaced client opened. One cancelled while connecting leaves its connection open."""
    try:
        if connecting is not None:
            await asyncio.wait({connecting}, timeout=CONNECT_MS_MAX / 1_000)
    finally:
        await client.close()
        if connecting is not None and connecting.done() and not connecting.cancelled():
            connecting.exception()


async def check_version(connection: Client, location: JournalLocation) -> None:
    """Refuse a server that is too old for a journal. Raises `Misconfigured`, and closes the connection."""
    version = connection.connected_server_version
    if (version.major, version.minor) < _VERSION_MIN:
        await connection.close()
        raise Misconfigured(
            f"the NATS server at {location.shown} is {version.major}.{version.minor}; the journal needs "
            f"{_VERSION_MIN[0]}.{_VERSION_MIN[1]} or newer",
            variable="WEFT_JOURNAL",
        )
