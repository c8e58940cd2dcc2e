"""The location of a journal. `weft.config` parses it from a setting, and `weft.ledger.journal` opens it."""

import re
from enum import StrEnum
from typing import Final
from urllib.parse import SplitResult, parse_qsl, urlencode, urlsplit, urlunsplit

import msgspec

from weft.model.constants import URL_LENGTH_MAX
from weft.model.errors import Misconfigured

_ENCODE: Final = "; in a user or a password write / ? # @ [ ] and % as %2F %3F %23 %40 %5B %5D and %25"
_NAME: Final = re.compile(r"[a-z][a-z0-9_]{0,39}")


class JournalKind(StrEnum):
    """The storage backend of a journal."""

    MEMORY = "memory"
    SQLITE = "sqlite"
    NATS = "nats"
    POSTGRES = "postgres"


SHARED_KINDS = frozenset({JournalKind.NATS, JournalKind.POSTGRES})
"""The backends that several coordinators can share: one writes, the others follow."""


class JournalLocation(msgspec.Struct, frozen=True, kw_only=True):
    """A backend, and where in it the journal is.

    `servers` are addresses for the backend's client and may contain a password. Messages show only `shown`. `name` is
    the stream or the schema. `monitors` are the addresses at which NATS servers show their sync setting.
    """

    kind: JournalKind
    servers: tuple[str, ...] = ()
    name: str = "weft"
    replicas: int = 1
    monitors: tuple[str, ...] = ()
    lacks_monitors: bool = False
    shown: str = ""

    @property
    def is_shared(self) -> bool:
        """Whether other coordinators can use this journal too."""
        return self.kind in SHARED_KINDS

    def require_monitors(self) -> None:
        """Raise `Misconfigured` for a NATS URL that neither names monitoring addresses nor says `monitor=none`."""
        if self.lacks_monitors:
            raise Misconfigured(
                "by default, NATS acknowledges a write two minutes before it syncs it; set `sync_interval: always` "
                "and `http_port: 8222` on the servers, and add `monitor=HOST:8222,...` to the query of WEFT_JOURNAL, "
                "so that Weft can check that. If the servers have no monitoring port, add `monitor=none`",
                variable="WEFT_JOURNAL",
            )


def parse_journal(text: str, variable: str) -> JournalLocation:
    """Parse the location of a journal.

        memory · sqlite
        nats://[user:password@]host:port[,host:port…][/name]?monitor=host:8222[,host:8222…][&replicas=3]
        postgres://[user[:password]@]host[:port][,host:port…]/database[?schema=name&…]

    In a user or a password / ? # @ and % are written as %2F %3F %23 %40 and %25. Raises `Misconfigured` naming the
    variable, and never the password.
    """
    if len(text) > URL_LENGTH_MAX:
        raise Misconfigured(f"{variable} is longer than {URL_LENGTH_MAX:,} characters; check it", variable=variable)
    try:
        parts = urlsplit(text.strip())
    except ValueError:
        # Python's own message would repeat the address with the password.
        raise Misconfigured(f"{variable} is not a valid address{_ENCODE}", variable=variable) from None
    if "@" in parts.path + parts.query + parts.fragment:
        raise Misconfigured(f"{variable} has an @ after the address of the server{_ENCODE}", variable=variable)
    if not parts.scheme and parts.path in (JournalKind.MEMORY, JournalKind.SQLITE):
        return JournalLocation(kind=JournalKind(parts.path), shown=parts.path)
    if parts.scheme in ("nats", "tls"):
        return _parse_nats(parts, variable)
    if parts.scheme in ("postgres", "postgresql"):
        return _parse_postgres(parts, variable)
    kind = parts.scheme or parts.path.partition("=")[0]  # libpq's `key=value` form may have a password.
    raise Misconfigured(
        f"{variable} must be memory, sqlite, nats://host:4222 or postgres://host/database, not {kind!r}",
        variable=variable,
    )


def _parse_nats(parts: SplitResult, variable: str) -> JournalLocation:
    login, at, hosts = parts.netloc.rpartition("@")
    addresses = [host.strip() for host in hosts.split(",")]
    if not all(addresses):
        raise Misconfigured(f"{variable} names no server after {parts.scheme}://", variable=variable)
    for address in addresses:
        _check_server(address, variable)
    query = _read_query(parts, ("replicas", "monitor"), variable)
    replicas = query.get("replicas", "1")
    if replicas not in ("1", "3", "5"):
        raise Misconfigured(f"{variable}: replicas must be 1, 3 or 5, not {replicas!r}", variable=variable)
    monitors = [one.strip() for one in query.get("monitor", "").split(",") if one.strip()]
    for monitor in monitors:
        _check_server(monitor.rpartition("://")[2], variable)
    return JournalLocation(
        kind=JournalKind.NATS,
        servers=tuple(f"{parts.scheme}://{login}{at}{address}" for address in addresses),
        name=_read_name(parts.path.strip("/") or "weft", variable),
        replicas=int(replicas),
        monitors=tuple(one if "://" in one else f"http://{one}" for one in monitors if one != "none"),
        lacks_monitors=not monitors,
        shown=f"{parts.scheme}://{','.join(addresses)}",
    )


def _parse_postgres(parts: SplitResult, variable: str) -> JournalLocation:
    login, at, host = parts.netloc.rpartition("@")
    hosts = [one.strip() for one in host.split(",")]
    if not all(hosts) or not parts.path.strip("/"):
        raise Misconfigured(f"{variable} must be postgres://host/database, with both parts", variable=variable)
    for one in hosts:
        _check_server(one, variable)
    fields = dict(parse_qsl(parts.query))
    name = _read_name(fields.pop("schema", "weft"), variable)
    servers = tuple(urlunsplit(("postgresql", f"{login}{at}{one}", parts.path, urlencode(fields), "")) for one in hosts)
    return JournalLocation(
        kind=JournalKind.POSTGRES, servers=servers, name=name, shown=f"postgres://{host}{parts.path}"
    )


def _check_server(address: str, variable: str) -> None:
    """The error does not repeat the address: if `@host` was forgotten, its port is the password."""
    try:
        parts = urlsplit(f"//{address}")
        _ = parts.port
        if "%" not in address:  # Otherwise it is the folder of a Unix socket, or has an IPv6 zone.
            (parts.hostname or "").encode("idna")
    except ValueError:
        raise Misconfigured(
            f"{variable} has an invalid host or port; write a server as [USER:PASSWORD@]HOST[:PORT], with a port of up "
            "to 65535",
            variable=variable,
        ) from None


def _read_query(parts: SplitResult, known: tuple[str, ...], variable: str) -> dict[str, str]:
    fields = dict(parse_qsl(parts.query))
    if unknown := sorted(set(fields) - set(known)):
        raise Misconfigured(
            f"{variable} has an unknown parameter {unknown[0]}; allowed: {', '.join(known)}", variable=variable
        )
    return fields


def _read_name(name: str, variable: str) -> str:
    if not _NAME.fullmatch(name):
        raise Misconfigured(
            f"{variable}: a journal's name must be a letter followed by letters, digits and underscores, not {name!r}",
            variable=variable,
        )
    return name
