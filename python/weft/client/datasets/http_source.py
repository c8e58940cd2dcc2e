"""A source on an HTTP server.

It sends its own requests on fsspec's session, because fsspec reports every failure as a missing file, and hides the
status and the validators of a response.
"""

import asyncio
import errno
import hashlib
import os
import re
import stat
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from email.utils import mktime_tz, parsedate_tz
from typing import IO, Any, Final
from urllib.parse import quote, unquote

from weft.client.datasets.source import (
    FOLDER,
    UNKNOWN_NS,
    VERSION_BYTES,
    Info,
    Uncacheable,
    digest,
    is_settled_after,
    machine_id,
)
from weft.client.datasets.url_source import NAMES_THIS_HOST, UrlSource
from weft.model.decoding import decode_count
from weft.model.url_redaction import redact
from weft.runtime import forked_children

_SELECTS_CONTENT: Final = ("auth", "base_url", "cookies", "data", "headers", "json", "params", "proxy")
_ERROR_NUMBERS: Final = {401: errno.EACCES, 403: errno.EACCES, 404: errno.ENOENT}
_CONTENT_RANGE: Final = re.compile(r"bytes (\d+)-\d+/(\d+)")
_RECENT_COPY_BYTES_MAX: Final = 64 << 20
"""A file that has just changed is downloaded in one response up to this size, which takes about a second."""


class HttpSource(UrlSource):
    """See `Source`. A folder is an HTML page whose URL ends with a slash."""

    lists_all = False

    def identify(self, path: str) -> bytes:
        """The URL, and the options by which a server may choose the content."""
        system = self.filesystem
        options = [given.get(name) for given in (system.kwargs, system.client_kwargs) for name in _SELECTS_CONTENT]
        return digest(path, options, system.encoded, machine_id() if NAMES_THIS_HOST.search(path) else None)

    def join(self, folder: str, relative: str) -> str:
        """See `Source`."""
        address, mark, query = folder.partition("?")
        return f"{address.rstrip('/')}/{quote(os.fsencode(relative))}{mark}{query}"

    def stat(self, path: str, prefers_folder: bool = False) -> Info:
        """See `Source`."""
        response = self.head(path)
        is_folder = response.url.path.endswith("/") and response.content_type == "text/html"
        return FOLDER if is_folder and prefers_folder else self.describe(path, response)

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """The links of an index page that lead to its direct children."""
        if "?" in folder:
            raise OSError(errno.ENOTSUP, "a URL with a query cannot be listed; name its files", redact(folder))
        prefix = f"{folder.rstrip('/')}/"
        self.filesystem.dircache.clear()
        links = [one.removeprefix(prefix).removeprefix("./") for one in self.filesystem.ls(prefix, detail=False)]
        for link in {one.rstrip("/") for one in links} - {"", ".", ".."}:
            if not re.search("[?#]", link) and "/" not in (name := unquote(link, errors="surrogateescape")):
                with suppress(FileNotFoundError):
                    yield name, self.stat(self.join(folder, name), prefers_folder=True)

    def open(self, path: str) -> "_HttpFile":
        """See `Source`."""
        return _HttpFile(self, path)

    def head(self, url: str) -> Any:
        """A response without its body."""

        async def skip_body(response: Any) -> Any:
            return response

        # A signature may be valid only for GET.
        with suppress(OSError):
            if (response := self.request("HEAD", url, skip_body)).content_length:
                return response
        return self.request("GET", url, skip_body)

    def request[T](self, method: str, url: str, receive: Callable[[Any], Awaitable[T]], **headers: str) -> T:
        """Send a request, within the session's timeout. Raises FileNotFoundError only for status 404."""
        system = self.filesystem
        headers = {**(system.kwargs.get("headers") or {}), "Accept-Encoding": "identity", **headers}

        async def send() -> T | OSError:
            session, options = await system.set_session(), system.kwargs | {"headers": headers}
            async with getattr(session, method.lower())(
                system.encode_url(url), **{"allow_redirects": True} | options
            ) as response:
                if response.status < 300 or (response.status == 416 and "Range" in headers):
                    return await receive(response)
                message = f"the server responded with {response.status} {response.reason}"
                return OSError(_ERROR_NUMBERS.get(response.status, errno.EIO), message, redact(url))

        try:
            result = asyncio.run_coroutine_threadsafe(send(), system.loop).result()
        except Exception as error:
            raise _request_error(error, url) from None
        if isinstance(result, OSError):
            raise result
        return result

    def describe(self, url: str, response: Any) -> Info:
        """The version of the file that a response is from."""
        headers = response.headers
        if response.content_length is None or headers.get("Content-Encoding", "") not in ("", "identity"):
            raise Uncacheable(f"the server does not report the size of {redact(url)}")
        tags = [headers.get(name, "") for name in ("ETag", "Content-MD5", "Digest")]
        if (modified_ns := _time_ns(headers.get("Last-Modified"))) is None:
            is_reliable = any(tag and not tag.startswith("W/") for tag in tags)
        else:
            # Many servers derive the ETag from this time, which has whole seconds.
            is_reliable = is_settled_after((_time_ns(headers.get("Date")) or time.time_ns()) - modified_ns)
        size = response.content_length
        # Validators of different redirect targets may be equal.
        version = digest(self.identify(url), response.url.path, size, tags, modified_ns, size=VERSION_BYTES)
        return Info(stat.S_IFREG | 0o444, size, modified_ns or 0, 0 if is_reliable else UNKNOWN_NS, version)


class _HttpFile:
    """Reads ranges, or a temporary copy if the server ignores ranges or the validators are too recent to be trusted."""

    def __init__(self, source: HttpSource, url: str) -> None:
        self._source, self._url = source, url
        self._head: Any = None
        self._copy: tuple[IO[bytes], Info] | None = None
        self._has_ranges = False
        self.inherit()
        forked_children.remember(self)

    def inherit(self) -> None:
        self._lock = threading.Lock()

    def stat(self, *, is_exact: bool = True) -> Info:
        if self._copy is None:
            self._head = head = self._source.head(self._url)
            info = self._source.describe(self._url, head)
            if is_exact or info.is_settled or not info.modified_ns or info.size > _RECENT_COPY_BYTES_MAX:
                return info
            self._copy = self._source.request("GET", self._url, self._download)
        return self._copy[1]

    def read_into(self, offset: int, into: memoryview) -> int:
        done = 0
        while done < len(into) and (count := self._read_some(offset + done, into[done:])):
            done += count
        return done

    def close(self) -> None:
        if self._copy is not None:
            self._copy[0].close()

    def _read_some(self, offset: int, into: memoryview) -> int:
        # One request at a time, until it is known that each does not bring the whole file.
        with self._lock:
            if self._copy is None and not self._has_ranges:
                return self._fetch(offset, into)
        return self._fetch(offset, into) if self._copy is None else os.preadv(self._copy[0].fileno(), [into], offset)

    def _fetch(self, offset: int, into: memoryview) -> int:
        async def receive(response: Any) -> tuple[Any, Any]:
            is_range = response.status in (206, 416) or "Content-Range" in response.headers
            return response, await (_read_beyond(response, len(into)) if is_range else self._download(response))

        response, body = self._source.request(
            "GET", self._url, receive, Range=f"bytes={offset}-{offset + len(into) - 1}"
        )
        if response.status == 416:
            return 0
        if not isinstance(body, bytes):
            try:
                # Its blocks may be cached only if the file did not change during the download.
                now = self._source.describe(self._url, head := self._source.head(self._url))
            except BaseException:
                body[0].close()
                raise
            if now.size != body[1].size or (now.is_settled and not _is_same_version(response, head)):
                body[0].close()
                raise self._stale()
            self._copy = body[0], now
            return os.preadv(body[0].fileno(), [into], offset)
        sent = _CONTENT_RANGE.match(response.headers.get("Content-Range", ""))
        if (sent and decode_count(sent[1], offset) != offset) or len(body) > len(into):
            raise OSError(errno.EIO, "the server sent the wrong range; read the URL directly", redact(self._url))
        # A change is the caller's to handle, provided that `stat` shows it too. A proxy may have older content.
        if self._head is not None and not _is_same_version(response, self._head):
            self.stat()
            if not _is_same_version(response, self._head):
                raise self._stale()
        self._has_ranges, into[: len(body)] = True, body
        return len(body)

    async def _download(self, response: Any) -> tuple[IO[bytes], Info]:
        file, content = tempfile.TemporaryFile(), hashlib.sha256()  # noqa: SIM115
        try:
            async for piece in response.content.iter_any():
                file.write(piece)
                content.update(piece)
            file.flush()
        except BaseException:
            file.close()
            raise
        modified_ns = _time_ns(response.headers.get("Last-Modified")) or 0
        return file, Info(stat.S_IFREG | 0o444, file.tell(), modified_ns, UNKNOWN_NS, content.digest()[:VERSION_BYTES])

    def _stale(self) -> OSError:
        return OSError(errno.ESTALE, "the server sent two versions of the file; open it again", redact(self._url))


@contextmanager
def unmasked_http_failures() -> Iterator[None]:
    """Raise the real cause where fsspec reports a failed request as FileNotFoundError."""
    try:
        yield
    except FileNotFoundError as error:
        cause = error.__cause__
        if isinstance(cause, TimeoutError) or type(cause).__module__.startswith("aiohttp"):
            raise _request_error(cause, str(error)) from None
        raise


async def _read_beyond(response: Any, expected_bytes: int) -> bytes:
    """The body, or its beginning if it is longer than expected. A compressed one may expand to any size."""
    try:
        return bytes(await response.content.readexactly(expected_bytes + 1))
    except asyncio.IncompleteReadError as ended:
        return ended.partial


def _request_error(cause: BaseException | None, url: str) -> OSError:
    number = _ERROR_NUMBERS.get(getattr(cause, "status", 0), errno.EIO)
    return OSError(number, f"{type(cause).__name__}: {redact(cause)}", redact(url))


def _is_same_version(one: Any, other: Any) -> bool:
    """A partial response may omit validators."""
    names = [name for name in ("ETag", "Last-Modified") if name in one.headers and name in other.headers]
    return all(one.headers[name] == other.headers[name] for name in names)


def _time_ns(header: str | None) -> int | None:
    """None if the header is missing or invalid."""
    try:
        parsed = parsedate_tz(header)
        return None if parsed is None else mktime_tz(parsed) * 10**9
    except ValueError, OverflowError:
        return None
