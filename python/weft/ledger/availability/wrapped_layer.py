"""The base of layers around a layer."""

from weft.ledger.availability.layer import (
    Commitment,
    Cursor,
    Layer,
    LayerHealth,
    OrderedLayer,
    Receipt,
    Scan,
    ordered,
    puts_at_once,
    retried_count,
    without_archive,
)


class WrappedLayer:
    """Passes every request on to the layer inside. Subclasses override the requests they add something to."""

    def __init__(self, layer: Layer) -> None:
        self._layer = layer

    @property
    def name(self) -> str:
        """The name of the layer inside."""
        return self._layer.name

    @property
    def identity(self) -> str:
        """The identity of the layer inside."""
        return self._layer.identity

    @property
    def blob_bytes_max(self) -> int:
        """The largest blob that the layer inside takes."""
        return self._layer.blob_bytes_max

    @property
    def puts_at_once(self) -> int:
        """How many blobs the layer inside takes at the same time."""
        return puts_at_once(self._layer)

    @property
    def retried_count(self) -> int:
        """How many requests were retried inside."""
        return retried_count(self._layer)

    @property
    def ordered(self) -> OrderedLayer | None:
        """The layer inside, if it has a total order."""
        return ordered(self._layer)

    def without_archive(self) -> Layer:
        """The layer inside, without copies on this machine."""
        return without_archive(self._layer)

    async def put(self, blob: bytes) -> Receipt:
        return await self._layer.put(blob)

    async def get(self, commitment: Commitment) -> bytes:
        return await self._layer.get(commitment)

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        return await self._layer.scan(after, count_max)

    async def probe(self) -> LayerHealth:
        return await self._layer.probe()

    async def close(self) -> None:
        """Close the layer inside."""
        await self._layer.close()
