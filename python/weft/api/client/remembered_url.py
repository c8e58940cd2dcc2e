"""Lets a running program follow its coordinator to a new address, after `weft up --join` has stored that address."""

import os
from collections.abc import Callable
from contextlib import suppress

from weft import config
from weft.api.client.interfaces import Request, Response, SyncHttp
from weft.model.errors import Misconfigured, TimedOut, Unreachable
from weft.model.keyring import cluster_of


class RememberedUrlHttp:
    """Reads the machine's settings again whenever the coordinator does not answer. The caller repeats the request.

    It never follows to a cluster with another secret.
    """

    def __init__(self, url: str, connect: Callable[[str], SyncHttp]) -> None:
        self._env = dict(os.environ)
        self._connect = connect
        self._cluster = self._read_cluster()
        self._http = connect(url)
        self._clients = {url: self._http}
        """By URL. Earlier ones stay open, because other threads may be using them."""

    def send(self, request: Request, timeout_s: float) -> Response:
        """Return the response within the timeout."""
        try:
            return self._http.send(request, timeout_s)
        except Unreachable, TimedOut:
            self._follow()
            raise

    def close(self) -> None:
        """Close the connections."""
        for client in list(self._clients.values()):
            client.close()

    def _follow(self) -> None:
        with suppress(Misconfigured):
            url = config.coordinator_url(self._env)
            if url not in self._clients and self._cluster is not None and self._read_cluster() == self._cluster:
                self._clients.setdefault(url, self._connect(url))
            self._http = self._clients.get(url, self._http)

    def _read_cluster(self) -> bytes | None:
        with suppress(Misconfigured):
            secret = config.find_secret(self._env)
            return secret and cluster_of(secret)
        return None
