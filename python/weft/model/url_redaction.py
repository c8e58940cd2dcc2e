"""Removes the credentials and signatures of URLs from messages and exceptions."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_SECRETS: Final = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        # A user and a password. Secret keys often have unescaped slashes; digits before a slash are a port.
        r"(://)[^\s/:?\[]*:(?!:|\d+[/?'\"])(?:(?!://)[^\s@])*@(?:[^\s/?]*@)?",
        # A token in place of a user. Azure has the container there.
        r"((?<!abfs)(?<!abfss)://)[^\s/?]*@",
        # A query, without the punctuation that follows it in a message. Outside HTTP, `?` may be a wildcard.
        # It is tried only at the beginning of a word and after a `?`, which keeps the time linear.
        (
            r"(?<![^\s?])((?=[^\s?]*?https?://)[^\s?]*+|(?=[^\s?]*?://)[^\s?]*+(?=\?[^\s/]*=))"
            r"\?(?:\S*[^\s'\")\]>,:;])?"
        ),
        # aiohttp turns a URL's user and password into a header, which its errors show.
        r"('Authorization': ')[^']+",
    )
)


def redact(text: object) -> str:
    """A URL, or any text with URLs in it, without their users, passwords and queries."""
    shown = str(text)
    for secret in _SECRETS:
        shown = secret.sub(r"\1", shown)
    return shown


@contextmanager
def redacted_errors() -> Iterator[None]:
    """Redact the exceptions of a block or a decorated function, and drop their causes if those show secrets.

    An exception keeps its type, unless its message does not come from its arguments. It then becomes an OSError.
    """
    try:
        yield
    except Exception as error:
        if not any(map(_shows_secret, _chain(error))):
            raise
        message = f"{type(error).__name__}: {redact(error)}"
        error.args = tuple(one if redact(one) == str(one) else redact(one) for one in error.args)
        for name in ("strerror", "filename", "filename2"):
            if isinstance(value := getattr(error, name, None), str):
                setattr(error, name, redact(value))
        raise (OSError(message) if _shows_secret(error) else error) from None


def _shows_secret(error: BaseException) -> bool:
    return any(redact(text) != text for text in (str(error), repr(error)))


def _chain(error: BaseException | None) -> list[BaseException]:
    """The exceptions that a traceback shows."""
    chain: list[BaseException] = []
    while error is not None and error not in chain:
        chain.append(error)
        error = error.__cause__ if error.__suppress_context__ else error.__context__
    return chain
