"""Watches the requests to a layer: counts and times them, checks receipts, and logs why puts fail."""

import asyncio
from typing import Final

from msgspec import Struct, structs

from weft.ledger.availability.layer import Commitment, Layer, LayerHealth, Receipt, commit_to
from weft.ledger.availability.wrapped_layer import WrappedLayer
from weft.model.availability import Role
from weft.model.errors import BlobDamaged, BlobMissing, LayerFailed, WeftError
from weft.runtime.telemetry import Log

PUT_AGAIN_MS: Final = 250
"""The pause between two attempts to store a blob. Short failures are often over by then."""


class Counts(Struct, kw_only=True):
    """The requests to a layer, and their total time in microseconds, for successful ones."""

    post_count: int = 0
    get_count: int = 0
    error_count: int = 0
    health_check_count: int = 0
    retry_count: int = 0
    post_us: int = 0
    get_us: int = 0
    posted: int = 0
    got: int = 0

    @property
    def post_us_mean(self) -> int:
        """Mean time of a successful put."""
        return self.post_us // self.posted if self.posted else 0

    @property
    def get_us_mean(self) -> int:
        """Mean time of a successful get."""
        return self.get_us // self.got if self.got else 0


class WatchedLayer(WrappedLayer):
    """A layer in its role, with counters. A missing blob does not count as an error."""

    def __init__(self, layer: Layer, role: Role, log: Log) -> None:
        super().__init__(layer)
        self.role, self._log = role, log
        self._counts = Counts()
        self._failure = ""
        """The code with which the last put failed."""

    @property
    def counts(self) -> Counts:
        """The requests so far. Retries are puts after a failed one, and those that the layer inside makes itself."""
        return structs.replace(self._counts, retry_count=self._counts.retry_count + self.retried_count)

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob. The first failure is logged, and each one of another kind."""
        counts, began_us = self._counts, _now_us()
        counts.post_count += 1
        counts.retry_count += bool(self._failure)
        try:
            receipt = await self._layer.put(blob)
            if receipt.commitment != (commitment := commit_to(blob)):
                raise BlobDamaged(
                    f"{self.name} stored {receipt.commitment} when {commitment} was put",
                    layer=self.name,
                    commitment=commitment,
                )
        except LayerFailed as error:
            counts.error_count += 1
            if error.code != self._failure:
                self._log.warning(
                    "a layer did not accept a blob", role=self.role.value, code=error.code, reason=error.message
                )
            self._failure = error.code
            raise
        self._failure = ""
        counts.posted += 1
        counts.post_us += _now_us() - began_us
        return receipt

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob."""
        counts, began_us = self._counts, _now_us()
        counts.get_count += 1
        try:
            blob = await self._layer.get(commitment)
        except BlobMissing:
            raise
        except LayerFailed:
            counts.error_count += 1
            raise
        counts.got += 1
        counts.get_us += _now_us() - began_us
        return blob

    async def probe(self) -> LayerHealth:
        """Check whether a put would work now."""
        self._counts.health_check_count += 1
        return await self._layer.probe()


def format_failure(error: WeftError) -> str:
    """A failure as text for people."""
    return f"{error.code}: {error.message}"


def _now_us() -> int:
    """Microseconds of the event loop's clock, which is virtual in the simulator."""
    return int(asyncio.get_running_loop().time() * 1_000_000)
