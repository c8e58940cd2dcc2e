"""The HTTP interface of a witness.

    PUT  /blob/{commitment}    the blob as the body; a validator needs Weft-Cluster: KEY, and accepts Weft-Height: N
    GET  /blob/{commitment}
    GET  /blobs?from=HEIGHT&limit=N
    GET  /health, HEAD /health
    GET  /metrics

A validator's signature is a promise, so it signs only when the blob is on disk, and again when the same blob is put
again. It signs for any cluster with access to it; the signature covers the cluster's key.
"""

import re
from collections.abc import Collection
from typing import Final

from weft.api.server import Call, Content, CrossOriginGuard, Gate, Service, build_app
from weft.api.server.asgi import ASGIApp
from weft.api.witness import WITNESS, BlobKept, BlobLine, BlobList, WitnessHealth
from weft.ledger.availability.layer import HEIGHT_LEAP_MAX, LAYER_MS_MAX
from weft.ledger.availability.server.blob_log import NewBlob
from weft.ledger.availability.server.blob_store import BlobStore
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.constants import COUNT_MAX
from weft.model.decoding import decode_count
from weft.model.digest_encoding import sha3_hex
from weft.model.errors import InvalidField, Unavailable
from weft.model.ids import RequestId
from weft.model.signing_keys import PublicKey, SigningKey, parse_public_key, validator_statement
from weft.runtime.interfaces import Random
from weft.runtime.telemetry import PROMETHEUS_TYPE, Log, Metrics

OCTETS: Final = b"application/octet-stream"
CLUSTER_HEADER: Final = b"weft-cluster"
HEIGHT_HEADER: Final = b"weft-height"
_REQUEST_ID_BYTES: Final = 8
_COMMITMENT: Final = re.compile(r"[0-9a-f]{64}")


class Witness:
    """One server. With a key it is a validator, which has a name."""

    def __init__(
        self,
        store: BlobStore,
        gate: Gate,
        random: Random,
        log: Log,
        *,
        key: SigningKey | None = None,
        name: str = "",
        host_names: Collection[str] | None = None,
    ) -> None:
        self._store = store
        self._random = random
        self._key = key
        self._name = name
        self.metrics = Metrics()
        self.metrics.gauge("weft_witness_blobs", "Blobs kept.", lambda: store.log.count)
        self.metrics.gauge("weft_witness_log_bytes", "Size of the blob log in bytes.", lambda: store.log.size_bytes)
        self.app: ASGIApp = build_app(
            Service(
                routes=WITNESS,
                handlers={
                    "put_blob": self.put_blob,
                    "show_blob": self.show_blob,
                    "list_blobs": self.list_blobs,
                    "show_health": self.show_health,
                    "show_metrics": self.show_metrics,
                },
                gate=gate,
                position=lambda: store.log.height,
                mint_request_id=self._mint,
                mint_correlation_id=self._mint,
                log=log,
                metrics=self.metrics,
                version="1",
                cross_origin=CrossOriginGuard(host_names),
            )
        )

    async def put_blob(self, call: Call) -> BlobKept:
        """Store a blob under its commitment, and sign for it."""
        commitment = _commitment(call)
        cluster = self._cluster(call)
        height_min = _height(call, self._store.log.height)
        blob = await call.read(LAYER_BLOB_BYTES_MAX, LAYER_MS_MAX)
        if sha3_hex(blob) != commitment:
            raise InvalidField(
                f"the body does not match commitment {commitment}: its SHA3-256 is {sha3_hex(blob)}", field="commitment"
            )
        entry = await self._store.put(NewBlob(commitment, blob, height_min))
        if self._key is None or cluster is None:
            return BlobKept(commitment=commitment, height=entry.height)
        statement = validator_statement(cluster, commitment, self._name)
        return BlobKept(
            commitment=commitment,
            height=entry.height,
            validator_id=self._name,
            signature_hex=self._key.sign(statement).hex(),
        )

    async def show_blob(self, call: Call) -> Content:
        """Return a blob after verifying it again."""
        return Content(await self._store.get(_commitment(call)), OCTETS)

    async def list_blobs(self, call: Call) -> BlobList:
        """List stored blobs."""
        entries, is_end = self._store.after(call.query.after, call.query.limit)
        return BlobList(
            blobs=[
                BlobLine(commitment=entry.commitment, height=entry.height, size_bytes=entry.size_bytes)
                for entry in entries
            ],
            next=entries[-1].height if entries else call.query.after,
            is_end=is_end,
        )

    async def show_health(self, _: Call) -> WitnessHealth:
        """Return the server's state. Fails when the log accepts no more blobs."""
        log = self._store.log
        if log.refuses is not None:
            raise Unavailable(log.refuses)
        return WitnessHealth(
            status="healthy",
            blob_count=log.count,
            size_bytes=log.size_bytes,
            height=log.height,
            damaged_count=len(log.damaged_spans),
            validator_id=self._name if self._key is not None else None,
            public_key=self._key.public.hex() if self._key is not None else None,
        )

    async def show_metrics(self, _: Call) -> Content:
        """Return counters and gauges."""
        return Content(self.metrics.text().encode(), PROMETHEUS_TYPE.encode())

    def _cluster(self, call: Call) -> PublicKey | None:
        if self._key is None:
            return None
        given = call.header(CLUSTER_HEADER) or b""
        cluster = parse_public_key(given.decode("latin-1"))
        if cluster is None:
            raise InvalidField("Weft-Cluster must be a cluster's public key, 64 hex digits", field="Weft-Cluster")
        return cluster

    def _mint(self) -> RequestId:
        return RequestId(self._random.draw(_REQUEST_ID_BYTES).hex())


def _commitment(call: Call) -> str:
    text = call.path["commitment"]
    if _COMMITMENT.fullmatch(text) is None:
        raise InvalidField("a commitment must be 64 lower-case hex digits", field="commitment")
    return text


def _height(call: Call, height: int) -> int:
    text = (call.header(HEIGHT_HEADER) or b"0").decode("latin-1")
    if (given := decode_count(text, min(COUNT_MAX, height + HEIGHT_LEAP_MAX))) is None:
        raise InvalidField("Weft-Height must be an integer not far above the last stored height", field="Weft-Height")
    return given
