"""HTTPS: the authorities that are trusted if no variable names any, and why a handshake fails."""

import ssl
from collections.abc import Iterator
from typing import Final

from weft.runtime.httpx_import import httpx

_NO_TLS: Final = "that port does not use TLS; use an http:// URL, or the server's HTTPS port"
_NO_AGREEMENT: Final = "the server refused the handshake; check its host name, and the TLS versions that it allows"
_HANDSHAKE_REMEDIES: Final = {
    "WRONG_VERSION_NUMBER": _NO_TLS,
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "the server requires a client certificate, which Weft does not send",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": _NO_AGREEMENT,
    "TLSV1_ALERT_PROTOCOL_VERSION": _NO_AGREEMENT,
    "TLSV1_UNRECOGNIZED_NAME": _NO_AGREEMENT,
    "UNSUPPORTED_PROTOCOL": _NO_AGREEMENT,
}
"""By OpenSSL's reason. Each of these occurs before the server has read a request."""


def common_authorities() -> ssl.SSLContext:
    """Trust the public authorities that httpx knows, and those that this system's administrator has added."""
    context = httpx.create_ssl_context(trust_env=False)
    context.load_default_certs()
    return context


def tls_failure(error: BaseException, url: str) -> str | None:
    """A sentence that says why the TLS handshake failed, or None if the error is another one."""
    for one in causes_of(error):
        if isinstance(one, ssl.SSLCertVerificationError):
            return (
                f"the certificate of {url} was rejected: {one.verify_message}; if a private CA signed it, set "
                "SSL_CERT_FILE to the CA's certificate"
            )
        if isinstance(one, ssl.SSLError) and (reason := getattr(one, "reason", None)) in _HANDSHAKE_REMEDIES:
            return f"TLS with {url} failed ({reason}): {_HANDSHAKE_REMEDIES[reason]}"
    return None


def causes_of(error: BaseException | None) -> Iterator[BaseException]:
    """The error and those that led to it. httpx may have wrapped the original one."""
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
