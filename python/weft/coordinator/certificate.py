"""The coordinator's TLS certificate. It is derived from the cluster's secret, so clients verify it without any file."""

from weft import _native


def certificate_and_key(secret: bytes) -> str:
    """Both as PEM."""
    _, certificate, key = _native.coordinator_certificate(secret)
    return certificate + key
