"""The authorities whose certificates are trusted for https:// addresses, as most programs read them.

    SSL_CERT_FILE   a file with certificates of authorities
    SSL_CERT_DIR    a directory with one authority in each file, as `openssl rehash` makes it

If one of them is set, only these authorities are trusted. Nodes, endpoints and memory use `tls.py` instead.
"""

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from weft.config.reading import path_of
from weft.config.secret_files import read_text
from weft.model.errors import Misconfigured

if TYPE_CHECKING:
    import ssl

_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
"""Taken one by one: OpenSSL skips a certificate after a byte-order mark, and refuses comments that are not ASCII."""


def read_authorities(env: Mapping[str, str]) -> ssl.SSLContext | None:
    """The context that trusts the configured authorities, or None without any. Raises `Misconfigured`."""
    file, directory = path_of(env, "SSL_CERT_FILE"), path_of(env, "SSL_CERT_DIR")
    if file is None and directory is None:
        return None
    import ssl  # Not at the top: every process reads settings, and a short job makes no connection.

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if file is not None:
        lines = read_text(file, "SSL_CERT_FILE", is_private=False).splitlines()
        found = _CERTIFICATE.findall("\n".join(lines))
        if not found:
            raise Misconfigured(
                f"SSL_CERT_FILE: {file} has no PEM certificate; convert it with openssl x509",
                variable="SSL_CERT_FILE",
            )
        try:
            context.load_verify_locations(cadata="\n".join(found).encode("ascii", "replace").decode())
        except ssl.SSLError as error:
            raise Misconfigured(
                f"SSL_CERT_FILE: a certificate in {file} is damaged: {error.reason}", variable="SSL_CERT_FILE"
            ) from error
    if directory is not None:
        context.load_verify_locations(capath=directory)
    return context
