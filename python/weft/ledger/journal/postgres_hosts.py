"""Connects to one of several PostgreSQL hosts, with a separate timeout for each.

asyncpg tries several hosts within one deadline, so a first host that does not answer leaves no time for the second.
Here each host has a full `CONNECT_MS_MAX`, and one that failed is tried last the next time, even if the caller was
cancelled while waiting for it.
"""

import asyncio
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

import asyncpg

from weft.model.constants import CONNECT_MS_MAX
from weft.model.errors import Misconfigured

_NEXT: Final = (asyncpg.PostgresError, asyncpg.InternalClientError, OSError, TimeoutError)
"""Errors after which another host may still work: no answer, a server that is starting, a standby."""


class ReadOnlyServerError(OSError):
    """The server is a standby. Like a refused connection, that may change: it is promoted, or its name moves on."""


class PostgresHosts:
    """The addresses, one per host. Only a writable server is used."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = list(addresses)

    async def connect(self, *_: object, session: Mapping[str, str] = MappingProxyType({}), **settings: Any) -> Any:
        """Connect to the first host that works, and set `session` there. Raises the error of the last one."""
        count = len(self._addresses)
        for turn, address in enumerate(list(self._addresses), 1):
            try:
                return await _set_session(await _connect(address, settings), session)
            except BaseException as error:
                self._put_last(address)
                if turn == count or not isinstance(error, _NEXT):
                    raise
        raise AssertionError("there is at least one host")

    async def check_sessions(self) -> None:
        """Check that a connection keeps its server. Raises `Misconfigured` if a pooler shares servers between them."""
        question = "SELECT pg_backend_pid()"
        connections: list[Any] = []
        try:
            connections += [await self.connect()]
            connections += [await self.connect()]
            first, second = connections
            async with asyncio.timeout(CONNECT_MS_MAX / 1_000):
                before = await first.fetchval(question)
                # Occupies the server that a pooler would give to the first connection again.
                async with second.transaction():
                    await second.fetchval(question)
                    after = await first.fetchval(question)
        except (asyncpg.InvalidSQLStatementNameError, asyncpg.DuplicatePreparedStatementError) as error:
            raise pooled(str(error).partition("\n")[0]) from error
        finally:
            for connection in connections:
                connection.terminate()
        if before != after:
            raise pooled("one connection was served by two processes")

    def _put_last(self, address: str) -> None:
        self._addresses.remove(address)
        self._addresses.append(address)


async def _connect(address: str, settings: Mapping[str, Any]) -> Any:
    try:
        return await asyncpg.connect(address, timeout=CONNECT_MS_MAX / 1_000, **settings)
    except asyncpg.InterfaceError, OSError:  # Some of these are ValueErrors too, and name their cause.
        raise
    except ValueError, OverflowError:
        # asyncpg's message may repeat a part of the password.
        raise Misconfigured(
            "the PostgreSQL client cannot parse the journal's address; check its host, port and parameters, and "
            "variables such as PGPORT",
            variable="WEFT_JOURNAL",
        ) from None


async def _set_session(connection: Any, session: Mapping[str, str]) -> Any:
    """Set the session's settings, and check that they hold. Raises `Misconfigured`, `ReadOnlyServerError`."""
    asked = ", ".join(f"current_setting('{name}')" for name in ("transaction_read_only", *session))
    try:
        async with asyncio.timeout(CONNECT_MS_MAX / 1_000):
            if session:
                await connection.execute("; ".join(f"SET {name} = '{value}'" for name, value in session.items()))
            # Not `target_session_attrs`, which trusts what a pooler may have remembered from before a promotion.
            read_only, *found = await connection.fetchrow(f"SELECT {asked}")
        if read_only == "on":
            raise ReadOnlyServerError("the server is a standby or read-only; WEFT_JOURNAL must lead to the primary")
    except (asyncpg.InvalidSQLStatementNameError, asyncpg.DuplicatePreparedStatementError) as error:
        connection.terminate()
        raise pooled(str(error).partition("\n")[0]) from error
    except BaseException:
        connection.terminate()
        raise
    if tuple(found) != tuple(session.values()):
        connection.terminate()
        raise pooled(f"{dict(session)} was set, but the server reports {list(found)}")
    return connection


def pooled(what: str) -> Misconfigured:
    """The error for a pooler that changes the server between two requests."""
    return Misconfigured(
        f"the PostgreSQL server does not keep this session's settings and statements ({what}). A pooler such as "
        "PgBouncer must run in session mode (pool_mode = session) for Weft's database, or be bypassed",
        variable="WEFT_JOURNAL",
    )
