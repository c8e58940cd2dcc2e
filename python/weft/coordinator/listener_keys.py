"""Keeps the HTTP server's certificate and derived tokens in step with the keyring."""

from weft.api.server import Gate
from weft.api.server.server import HttpServer
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.tls_context import server_context
from weft.model.grant import http_token
from weft.model.keyring import Keyring, Phase


def follow_keys(keys: ClusterKeys, server: HttpServer, gate: Gate) -> None:
    """Apply the keyring now and after each change."""

    def apply(keyring: Keyring) -> None:
        server.tls = server_context(keyring.presented)
        gate.rotate(map(http_token, keyring.accepted), map(http_token, {*keyring.secrets} - {*keyring.accepted}))
        if keyring.phase is Phase.RETIRE:
            server.disconnect_unless(gate.knows)

    keys.listen(apply)
