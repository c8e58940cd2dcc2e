"""`weft.Endpoint()`: creates an endpoint without any configuration."""

import os

from weft.api.client.followed_keyring import FollowedKeyring
from weft.client.connection.security import configure_encryption, configure_tls, rdma_choice, secret_bytes
from weft.config import clean_native_settings, create_secret, data_directory, find_secret, text_of
from weft.dataplane import endpoint as dataplane
from weft.dataplane.connector import Connector
from weft.dataplane.rdma import prepare_rdma
from weft.model.errors import Misconfigured
from weft.runtime.open_files_limit import raise_open_files_limit


def Endpoint(  # noqa: N802 - used like a class, and returns an instance of one.
    *,
    name: str | None = None,
    host: str = "127.0.0.1",
    port: int = 0,
    secret: str | bytes | None = None,
    cluster_id: bytes | None = None,
    gpu: int | None = None,
) -> dataplane.Endpoint:
    """Create a transfer endpoint.

    With certificates in WEFT_TLS_CERT and the related variables, connections to other machines use TLS.

    Args:
        name: The name that peers see.
        host: The address to listen on.
        port: Default: any free one.
        secret: Only endpoints with the same secret can connect. Default: WEFT_SECRET, then the secret in the data
            directory, which the processes of one user share and which is created if missing.
        cluster_id: Only endpoints with the same ID can connect.
        gpu: The GPU whose memory the endpoint shares. Some peers check that it is the GPU they expect.

    Raises:
        BadArgument: The secret is empty.
        Misconfigured: An environment variable is invalid.

    >>> with weft.Endpoint() as owner, owner.register(bytearray(b"abc")) as memory, weft.Endpoint() as reader:
    ...     reader.connect(owner.metadata).read_now(memory.advertise(), into := bytearray(3)), into
    (3, bytearray(b'abc'))
    """
    raise_open_files_limit()
    known = secret_bytes(secret) or find_secret(os.environ) or create_secret(data_directory(os.environ))
    configure_encryption(os.environ, known)
    congestion, transport = transport_settings()
    return dataplane.Endpoint.listen(
        secret=FollowedKeyring(os.environ, known).now().current,
        name=name,
        host=host,
        port=port,
        cluster_id=cluster_id,
        congestion=congestion,
        transport=transport,
        gpu=gpu,
    )


def client_endpoint(*, name: str, secret: bytes, cluster_id: bytes) -> tuple[dataplane.Endpoint, Connector]:
    """An endpoint that does not listen, and its connector, from the same variables. Raises `Misconfigured`."""
    congestion, transport = transport_settings()
    endpoint = dataplane.Endpoint.caller(
        secret=secret, name=name, cluster_id=cluster_id, congestion=congestion, transport=transport
    )
    return endpoint, Connector(endpoint, only=transport)


def transport_settings() -> tuple[str | None, str | None]:
    """The congestion control and the transport from the environment. Also starts RDMA if it is allowed."""
    clean_native_settings(os.environ)
    congestion = text_of(os.environ, "WEFT_TCP_CONGESTION") or None
    transport = text_of(os.environ, "WEFT_TRANSPORT") or None
    if transport not in (None, *dataplane.TRANSPORTS):
        known_ones = ", ".join(dataplane.TRANSPORTS)
        raise Misconfigured(f"WEFT_TRANSPORT is one of {known_ones}, not {transport!r}", variable="WEFT_TRANSPORT")
    if configure_tls(os.environ) is not None and transport in ("rdma", "tcpx"):
        raise Misconfigured(
            f"WEFT_TRANSPORT={transport} cannot use TLS, which WEFT_TLS_CERT requires; unset one of them",
            variable="WEFT_TRANSPORT",
        )
    if transport in (None, "rdma"):
        prepare_rdma(rdma_choice(os.environ))
    return congestion, transport
