"""The TLS configuration with which the coordinator serves HTTPS."""

import os
import ssl

from weft.runtime.memfd import create_memfd
from weft.runtime.native_core import has_core


def server_context(secret: bytes) -> ssl.SSLContext | None:
    """A TLS 1.3 server that presents the certificate derived from the secret; None without the Rust core."""
    if not has_core():
        return None
    from weft.coordinator.certificate import certificate_and_key

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0
    # `ssl` reads keys only from paths, and this one must not reach a disk.
    with os.fdopen(create_memfd("weft-certificate"), "w") as file:
        file.write(certificate_and_key(secret))
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context
