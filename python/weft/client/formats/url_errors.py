"""Corrects what fsspec reports about a URL: it logs credentials, and calls every failure of HTTP a missing file."""

import errno
import logging
from http import HTTPStatus
from typing import Final

from weft.model.url_redaction import redact

_LOGGERS: Final = ("fsspec", "fsspec.http", "s3fs", "gcsfs", "adlfs.spec")


def redact_logs() -> None:
    """Keep credentials out of the log records of fsspec's network clients, such as those of their retries."""
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(_redacted)


def unmasked[E: Exception](error: E) -> E | OSError:
    """The error, or the failure of HTTP that fsspec has reported as this FileNotFoundError."""
    cause = error.__cause__
    if not isinstance(error, FileNotFoundError) or cause is None:
        return error
    if isinstance(cause, TimeoutError):
        return OSError(errno.ETIMEDOUT, "the server does not answer in time; try again later")
    if not type(cause).__module__.startswith("aiohttp."):
        return error
    match getattr(cause, "status", None):
        case HTTPStatus.NOT_FOUND | HTTPStatus.GONE:
            return error
        case HTTPStatus.UNAUTHORIZED | HTTPStatus.FORBIDDEN as status:
            return OSError(errno.EACCES, f"the server answers with status {status}; check the URL's credentials")
        case int(status) if status:
            return OSError(errno.EIO, f"the server answers with status {status}; check the URL, or try again later")
        case _:
            return OSError(errno.EIO, f"the request failed ({redact(cause)}); check the URL, or try again later")


def _redacted(record: logging.LogRecord) -> bool:
    # The formatter appends the traceback.
    record.msg = redact(logging.Formatter().format(record))
    record.args = record.exc_info = record.exc_text = record.stack_info = None
    return True
