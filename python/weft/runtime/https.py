"""HTTPS: the authorities that are trusted if no variable names any, and why a certificate is refused."""

import ssl
from collections.abc import Iterator

from weft.runtime.httpx_import import httpx


def common_authorities() -> ssl.SSLContext:
    """Trust the public authorities that httpx knows, and those that this system's administrator has added."""
    context = httpx.create_ssl_context(trust_env=False)
    context.load_default_certs()
    return context


def refused_certificate(error: BaseException, url: str) -> str | None:
    """A sentence that says why this process refused the server's certificate, or None if it did not."""
    for one in causes_of(error):
        if isinstance(one, ssl.SSLCertVerificationError):
            return (
                f"the certificate of {url} was rejected: {one.verify_message}; if a private CA signed it, set "
                "SSL_CERT_FILE to the CA's certificate"
            )
    return None


def causes_of(error: BaseException | None) -> Iterator[BaseException]:
    """The error and those that led to it. httpx may have wrapped the original one."""
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
