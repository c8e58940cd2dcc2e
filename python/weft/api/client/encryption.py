"""Decides whether requests to an http:// coordinator travel inside TLS, on the same port.

Every answer says whether the cluster is encrypted. A client that does not know yet asks without its token first, unless
the coordinator is on this machine. Any answer can turn encryption on. Only one that came through TLS, from a holder of
the secret, can turn it off again, so nothing on the network can downgrade a client.

Any user can listen on a free port of this machine. So on loopback, a token that is derived from the secret goes only to
a listener of this user or root, or through TLS that the secret verifies.
"""

import os
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from msgspec import structs

from weft import config
from weft.api.client.followed_keyring import FollowedKeyring
from weft.api.client.interfaces import Request
from weft.api.coordinators import ROLE_HEADER, CoordinatorRole
from weft.api.errors import ENCRYPTION_HEADER
from weft.model.errors import Misconfigured
from weft.model.grant import http_token
from weft.model.keyring import Keyring
from weft.runtime.native_core import describe_missing_core, has_core

__all__ = ["ENCRYPTION_HEADER", "PROBE", "CoordinatorEncryption"]

PROBE: Final = Request(method="GET", target="/health", headers={}, body=None)
"""Learns the setting. It has no token, and a refusal has the header too."""


class CoordinatorEncryption:
    """What one client knows of its coordinator. It passes the setting on to the data plane. Threads may share it."""

    def __init__(
        self,
        url: str,
        *,
        keyring: Callable[[], Keyring | None] | None = None,
        env: Mapping[str, str] = os.environ,
    ) -> None:
        """`keyring` is that of a node, or of a secret that the program gave. Raises `Misconfigured`."""
        self._keyring = keyring
        self._derived_headers = set[str]()
        """The Authorization headers of the secrets that were valid while this client has existed."""
        self._secret: bytes | None = None
        self._url, self._env = url, dict(env)
        self._given = config.given_encryption(self._env)
        self._is_local = config.is_loopback(urlsplit(url).hostname or "")
        self._is_https = url.lower().startswith("https://")
        self._is_own = self._keyring is not None or config.is_secret_given(self._env)
        """Whether the secret is this coordinator's for certain, and not that of another cluster of this machine."""
        self._is_unguarded = self._given is False and config.is_secret_given(self._env)
        self.foreign_urls = set[str]()
        """Loopback URLs at which neither this user nor root was found to listen."""
        self._can_verify = self._is_prepared = False
        self._is_on = self._given

    @property
    def is_on(self) -> bool | None:
        """Whether the cluster is encrypted; None while that is unknown."""
        return self._is_on

    def needs_probe(self, request: Request) -> bool:
        """Whether `PROBE` must be sent before this request. Call it before every request."""
        if not self._is_prepared:
            self._prepare(request)
        # Another port of this machine may be a coordinator of another cluster, which needs no token.
        applies = self._is_own or (self._can_verify and not self._is_local)
        if self._given is None and applies and _requires_encryption(self._secret):
            self._is_on = True
        is_exposed = not self._is_https and (request.at is not None or not self._is_local)
        return self._is_on is None and is_exposed

    def wraps(self, url: str) -> bool:
        """Whether a request to this URL goes through the cluster's own TLS."""
        return bool(self._is_on) and url.lower().startswith("http://")

    def authorize(self, request: Request) -> tuple[Request, tuple[bytes, ...]]:
        """The request with the current token, and the secrets of the coordinators that it may be sent to.

        A token that was derived before a rotation is replaced here, so that retries and streams outlast one.
        """
        if not self._is_prepared or self._keyring is None or (keyring := self._keyring()) is None:
            return request, ()
        self._derived_headers.update(map(_header_of, keyring.accepted))
        if request.headers.get("authorization") in self._derived_headers:
            request = structs.replace(
                request, headers={**request.headers, "authorization": _header_of(keyring.current)}
            )
        # A coordinator of this machine may have another data directory, and serve its own user without a token.
        may_be_other = (
            self._is_local and not self._is_own and config.is_loopback(urlsplit(request.at or self._url).hostname or "")
        )
        return request, keyring.trusted if self._can_verify and not may_be_other else ()

    def guards(self, request: Request) -> bool:
        """Whether an authorized request takes the secret's token to a port that another local user may hold."""
        return (
            request.headers.get("authorization") in self._derived_headers
            and not self._is_unguarded
            and config.is_loopback(urlsplit(request.at or self._url).hostname or "")
        )

    def trusted(self) -> tuple[bytes, ...]:
        """The secrets that verify this cluster's coordinators. Call it only for a request that it `guards`."""
        keyring = None if self._keyring is None else self._keyring()
        assert keyring is not None, "the request's token was derived from it"
        return keyring.trusted

    def context(self, trusted: tuple[bytes, ...]) -> ssl.SSLContext:
        """That TLS. A client without the secret cannot verify the coordinator; it is only safe from eavesdroppers."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # The authority has signed nothing else, so the coordinator may have any address.
        context.check_hostname = False
        if not trusted:
            context.verify_mode = ssl.CERT_NONE
        else:
            from weft.dataplane.encryption import coordinator_authority

            context.load_verify_locations(cadata="".join(map(coordinator_authority, trusted)))
        return context

    def learn(self, headers: Mapping[str, str], *, is_verified: bool) -> None:
        """Follow an answer. `is_verified` means that it came through TLS."""
        said = headers.get(ENCRYPTION_HEADER)
        if self._given is not None:
            return
        # A new follower says "off" until it has heard from the writer.
        decides = headers.get(ROLE_HEADER, CoordinatorRole.WRITER) == CoordinatorRole.WRITER
        if said == "on":
            self._is_on = True
            if not _requires_encryption(self._secret):
                _require_encryption(self._secret, is_required=True)
        elif self._is_on and said == "off" and is_verified and self._can_verify and decides:
            self._is_on = False
            _require_encryption(self._secret, is_required=False)
        elif self._is_on is None and (said == "off" or not is_verified):
            self._is_on = False

    def _prepare(self, request: Request) -> None:
        """Find the secret and the stored setting. A coordinator on this machine may create them only later."""
        keyring = None
        with suppress(Misconfigured):
            if self._keyring is None and (found := config.find_secret(self._env)) is not None:
                self._keyring = FollowedKeyring(self._env, found).now
            keyring = None if self._keyring is None else self._keyring()
        if keyring is None:
            return
        secret = keyring.current
        self._secret, self._is_own = secret, self._is_own or self._is_remembered()
        self._can_verify = self._is_own or request.headers.get("authorization") in (
            None,
            *map(_header_of, keyring.secrets),
        )
        if (is_on := config.is_encrypted(self._env, secret)) or self._given is not None:
            _require_encryption(secret, is_required=is_on)
        self._is_prepared = True

    def _is_remembered(self) -> bool:
        """Whether `weft up` uses this coordinator."""
        with suppress(Misconfigured):
            machine = config.read_machine(config.joined_directory(self._env))
            return machine is not None and machine.url == self._url
        return False


def _header_of(secret: bytes) -> str:
    return f"Bearer {http_token(secret)}"


def _requires_encryption(secret: bytes | None) -> bool:
    """The data plane's setting. Without the Rust core, there is no data plane."""
    if not has_core():
        return False
    from weft.dataplane.encryption import requires_encryption

    return requires_encryption(secret)


def _require_encryption(secret: bytes | None, *, is_required: bool) -> None:
    if has_core():
        from weft.dataplane.encryption import require_encryption

        require_encryption(secret, is_required=is_required)
    elif is_required:
        raise Misconfigured(describe_missing_core("an encrypted cluster"), variable="WEFT_ENCRYPTION")
