"""One validator of the quorum layer. Its answers count only with a valid signature.

A validator is identified by its key. If the settings name a key, no other is accepted. Without one, the first key
that the validator shows is trusted, and passed to `keep_key`.
"""

from collections.abc import Callable
from typing import NamedTuple

from weft.api.witness import BlobList
from weft.ledger.availability.layer import Commitment
from weft.ledger.availability.layers.witness_client import BlobServer
from weft.model.errors import BadSignature, LayerFailed, LayerUnknown
from weft.model.signing_keys import Domain, PublicKey, parse_public_key, validator_statement, verify
from weft.runtime.interfaces import Http


class ValidatorVote(NamedTuple):
    """A validator has stored a blob and signed for it. Created only after the signature was verified."""

    public_key: PublicKey
    name: str
    height: int


class ValidatorStatus(NamedTuple):
    """The key, name and last height of an available validator."""

    public_key: PublicKey
    name: str
    height: int


class Validator:
    """A server of the quorum, and the key with which it signs what it stores."""

    def __init__(
        self,
        http: Http,
        url: str,
        public_key: PublicKey | None,
        cluster: PublicKey,
        token: str | None,
        layer: str,
        keep_key: Callable[[PublicKey], None] | None = None,
    ) -> None:
        self._keep_key = keep_key
        self._server = BlobServer(http, url, token, layer)
        self._cluster = cluster
        self._layer = layer
        self._public_key = public_key
        self.url = url

    async def put(self, commitment: Commitment, blob: bytes, height_min: int, timeout_ms: int) -> ValidatorVote:
        """Store a blob and get a signature for it. Raises `LayerFailed`, also for an invalid signature."""
        key = await self.key(timeout_ms)
        headers = {"weft-cluster": self._cluster.hex(), "weft-height": str(height_min)}
        put = await self._server.put(commitment, blob, headers, timeout_ms)
        try:
            if put.validator_id is None or put.signature_hex is None:
                raise BadSignature("the response has no name or no signature")
            statement = validator_statement(self._cluster, commitment, put.validator_id)
            verify(key, Domain.VALIDATOR, statement, bytes.fromhex(put.signature_hex))
        except BadSignature as error:
            # It may have stored the blob, but without a valid signature this does not count.
            raise LayerUnknown(
                f"{self.url} did not sign for blob {commitment} with its expected key",
                layer=self._layer,
                url=self.url,
                commitment=commitment,
            ) from error
        return ValidatorVote(key, put.validator_id, put.height)

    async def get(self, commitment: Commitment, timeout_ms: int) -> bytes:
        """Return a blob, verified."""
        return await self._server.get(commitment, timeout_ms)

    async def list(self, after: int, count_max: int, timeout_ms: int) -> BlobList:
        """List the blobs above a height."""
        return await self._server.list(after, count_max, timeout_ms)

    async def health(self, timeout_ms: int) -> ValidatorStatus:
        """Its key, name and last height. Raises `LayerFailed` when it cannot store a blob, or shows another key."""
        health = await self._server.health(timeout_ms)
        shown = parse_public_key(health.public_key)
        if shown is None or (self._public_key is not None and shown != self._public_key):
            known_by = self._public_key.hex() if self._public_key is not None else "any key"
            raise LayerFailed(
                f"{self.url} presents {health.public_key or 'no key'}, but {known_by} is expected; if the server was "
                "replaced, give its new key in QUORUM_VALIDATORS as URL#PUBLIC_KEY",
                layer=self._layer,
                url=self.url,
            )
        if self._keep_key is not None:
            self._keep_key(shown)
        self._public_key = shown
        return ValidatorStatus(shown, health.validator_id, health.height)

    async def check(self, timeout_ms: int) -> ValidatorStatus:
        """Like `health`, but also checks this coordinator's token, which `health` does not need."""
        status = await self.health(timeout_ms)
        await self._server.list(status.height, 1, timeout_ms)
        return status

    async def key(self, timeout_ms: int) -> PublicKey:
        if self._public_key is not None:
            return self._public_key
        return (await self.health(timeout_ms)).public_key
